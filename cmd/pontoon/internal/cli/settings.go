package cli

import (
	"context"

	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
)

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

// SettingValues returns the cluster's settings by name.
func (a *Conn) SettingValues(ctx context.Context, why Purpose) (map[string][]byte, error) {
	resp, err := a.Settings(ctx, why.Request())
	values := map[string][]byte{}
	for _, s := range resp.GetSettings() {
		values[s.Name] = s.Value
	}
	return values, err
}
