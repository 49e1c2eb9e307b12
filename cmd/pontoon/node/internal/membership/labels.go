package membership

import (
	"encoding/json"
	"maps"

	"github.com/pontoon-kv/pontoon/proto/ids"
)

// Labels returns the labels with which a node registers; nil keeps the recorded ones. flag are those of its
// configuration, and last is what EncodeLabels returned for the flag when the node last registered.
//
// An operator may have changed the recorded labels online, so the flag replaces them only when it changes. If it has
// only gained labels, as when Kubernetes first provides a pod's zone, the others stay. The node merges them, not the
// catalog, whose replicas must agree across releases.
func Labels(flag, recorded map[string]string, last []byte) map[string]string {
	if flag == nil || string(last) == string(EncodeLabels(flag)) {
		return nil
	}
	var before map[string]string
	_ = json.Unmarshal(last, &before) // nil if the node has never had the flag
	onlyAdds := before != nil
	for name, value := range before {
		onlyAdds = onlyAdds && flag[name] == value
	}
	labels := map[string]string{}
	for name, value := range recorded {
		// The catalog keeps the learner label itself, and may be promoting the node right now.
		if name == ids.JoinedLabel || onlyAdds && name != ids.LearnerLabel {
			labels[name] = value
		}
	}
	maps.Copy(labels, flag)
	return labels
}

// EncodeLabels returns the form in which a node remembers its configured labels.
func EncodeLabels(flag map[string]string) []byte {
	value, _ := json.Marshal(flag) // strings always have a JSON form, and the keys are sorted
	return value
}
