package archive

import (
	"context"
	"crypto/sha256"
	"encoding/json"
	"fmt"
	"slices"
)

// Settings names the file with the cluster's settings, such as quotas. It is encrypted like the pieces,
// because quotas name prefixes and users. Increments name the file of their base until something changes.
type Settings struct {
	// Digest is a hash of the content. It lets the cluster detect a change in a file that it cannot decrypt.
	Digest string `json:"digest"`

	Name   string `json:"name"`
	Size   int64  `json:"size"`
	SHA256 []byte `json:"sha256"`
}

// saveSettings writes the settings for a backup. If nothing has changed, it returns those of base, which may
// be nil.
func (a *Archive) saveSettings(ctx context.Context, o *Options, m, base *Manifest) (*Settings, error) {
	settings, err := o.Settings(ctx)
	if err != nil || len(settings) == 0 {
		return nil, err
	}
	data, err := json.Marshal(settings)
	if err != nil {
		return nil, err
	}
	digest := fmt.Sprintf("%x", sha256.Sum256(slices.Concat([]byte(m.History), data)))
	if base != nil && base.Settings != nil && base.Settings.Digest == digest {
		return base.Settings, nil
	}
	f, err := a.writeFile(ctx, m, "settings", data)
	return &Settings{Digest: digest, Name: f.name, Size: f.size, SHA256: f.sha256}, err
}

// SettingsAt returns the cluster's settings at a point. saved is false if the backup is of an earlier release,
// which did not save them.
func (a *Archive) SettingsAt(ctx context.Context, p *Point) (all map[string][]byte, saved bool, err error) {
	if p.stateErr != nil || p.state.legacy() {
		return nil, false, p.stateErr
	}
	if s := p.state.Settings; s != nil {
		err = a.readFile(ctx, s.file(), &all)
	}
	return all, true, err
}
