package membership

import (
	"encoding/json"
	"maps"
	"slices"

	"github.com/pontoon-kv/pontoon/placement"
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

// SameZone returns the nodes that have the same region and zone labels as self, or nil if self has neither. The region
// matters because some clouds reuse the names of zones.
func SameZone(nodes []placement.NodeInfo, self ids.NodeID) (same []ids.NodeID) {
	zoneOf := func(m placement.NodeInfo) [2]string { return [2]string{m.Labels["region"], m.Labels["zone"]} }
	i := slices.IndexFunc(nodes, func(m placement.NodeInfo) bool { return m.ID == self })
	if i < 0 || zoneOf(nodes[i]) == [2]string{} {
		return nil
	}
	for _, m := range nodes {
		if zoneOf(m) == zoneOf(nodes[i]) {
			same = append(same, m.ID)
		}
	}
	return same
}
