package cli

import "github.com/pontoon-kv/pontoon/proto/pontoonpb"

// Purpose says why a command reads the cluster's settings.
type Purpose int

const (
	// ToChange needs a quorum, because writing back an edit of stale settings would undo other changes.
	ToChange Purpose = iota
	// ToShow also works during an outage.
	ToShow
)

// Request returns the request that reads the settings for this purpose.
func (p Purpose) Request() *pontoonpb.SettingsRequest {
	return &pontoonpb.SettingsRequest{Linearizable: p == ToChange}
}
