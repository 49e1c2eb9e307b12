package rule

import (
	"bytes"
	"encoding/json"
	"fmt"
)

// BatchSetting is the pseudo-setting to which a Batch is written, as JSON. Only the settings of its rules are stored.
const BatchSetting = "rules"

// Batch changes several rules atomically.
type Batch struct {
	Set    []Rule   `json:"set,omitempty"`
	Remove []string `json:"remove,omitempty"` // prefixes
}

// storedBatch is a Batch in the form of its setting.
type storedBatch struct {
	Set    []stored `json:"set,omitempty"`
	Remove []string `json:"remove,omitempty"`
}

// Value returns the value to put as BatchSetting.
func (b *Batch) Value() []byte {
	s := storedBatch{Remove: b.Remove}
	for _, r := range b.Set {
		s.Set = append(s.Set, r.stored())
	}
	value, _ := json.Marshal(s) // strings and numbers cannot fail
	return value
}

// IsChange reports whether putting a setting changes rules.
func IsChange(name string) bool { return IsSetting(name) || name == BatchSetting }

// Expand returns the settings that writing a setting changes: those of the rules for a batch, otherwise the setting
// itself. It does not validate the rules.
func Expand(name string, value []byte) (map[string][]byte, error) {
	if name != BatchSetting {
		return map[string][]byte{name: value}, nil
	}
	var b storedBatch
	dec := json.NewDecoder(bytes.NewReader(value))
	dec.DisallowUnknownFields()
	if err := dec.Decode(&b); err != nil {
		return nil, fmt.Errorf("invalid batch of placement rules: %w; use pontoon rule set", err)
	}
	settings := map[string][]byte{}
	for _, prefix := range b.Remove {
		settings[SettingPrefix+prefix] = nil
	}
	for _, s := range b.Set {
		settings[s.Setting()] = s.rule().Value()
	}
	return settings, nil
}
