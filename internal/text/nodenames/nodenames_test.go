package nodenames

import (
	"testing"

	"github.com/pontoon-kv/pontoon/proto/ids"
)

func TestReplace(t *testing.T) {
	names := map[ids.NodeID]string{0xafe73ec180acee07: "n3", 0xb1: "a"}
	for text, want := range map[string]string{
		"node afe73ec180acee07 is unreachable":        "node n3 is unreachable",
		"Node afe73ec180acee07 n3 runs, node b1 also": "Node n3 runs, node a also",
		"on node afe73ec180acee07 n3":                 "on node n3",
		`the key "a\" node b1" is on node b1: retry`:  `the key "a\" node b1" is on node a: retry`,
		"node b2 and node b1x and inode b1":           "node b2 and node b1x and inode b1",
	} {
		if got := Replace(text, func(id ids.NodeID) string { return names[id] }); got != want {
			t.Errorf("%s: got %s, want %s", text, got, want)
		}
	}
}
