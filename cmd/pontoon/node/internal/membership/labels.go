package membership

import (
	"encoding/json"
	"maps"

	"github.com/pontoon-kv/pontoon/proto/ids"
)

// Labels returns the labels with which a node registers; nil keeps the recorded ones. flag are those of its
// configuration, and last is what EncodeLabels returned for the flag when the node last registered.
//
// An operator may have changed the recorded labels online, so the flag replaces them only when it changes. The node
// carries ids.JoinedLabel over, not the catalog, whose replicas must agree across releases.
func Labels(flag, recorded map[string]string, last []byte) map[string]string {
	if flag == nil || string(last) == string(EncodeLabels(flag)) {
		return nil
	}
	labels := maps.Clone(flag)
	if joined := recorded[ids.JoinedLabel]; joined != "" {
		labels[ids.JoinedLabel] = joined
	}
	return labels
}

// EncodeLabels returns the form in which a node remembers its configured labels.
func EncodeLabels(flag map[string]string) []byte {
	value, _ := json.Marshal(flag) // strings always have a JSON form, and the keys are sorted
	return value
}
