package membership

import (
	"reflect"
	"testing"

	"github.com/pontoon-kv/pontoon/placement"
	"github.com/pontoon-kv/pontoon/proto/ids"
)

func TestLabels(t *testing.T) {
	type labels = map[string]string
	for name, tc := range map[string]struct{ last, recorded, flag, want labels }{
		"no flag":          {labels{"zone": "a"}, labels{"zone": "x"}, nil, nil},
		"same flag":        {labels{"zone": "a"}, labels{"zone": "x"}, labels{"zone": "a"}, nil},
		"the zone appears": {labels{}, labels{"zone": "x", "role": "r"}, labels{"zone": "a"}, labels{"zone": "a", "role": "r"}},
		"a label goes":     {labels{"rack": "1"}, labels{"rack": "1", "role": "r"}, labels{}, labels{}},
		"a label changes":  {labels{"zone": "a"}, labels{"zone": "a", "role": "r"}, labels{"zone": "b"}, labels{"zone": "b"}},
		"the first flag":   {nil, labels{ids.JoinedLabel: "true", "role": "r"}, labels{}, labels{ids.JoinedLabel: "true"}},
		"reserved labels": {
			labels{}, labels{ids.JoinedLabel: "true", ids.LearnerLabel: "true"}, labels{"zone": "a"},
			labels{ids.JoinedLabel: "true", "zone": "a"},
		},
	} {
		if got := Labels(tc.flag, tc.recorded, EncodeLabels(tc.last)); !reflect.DeepEqual(got, tc.want) {
			t.Errorf("%s: got %v, want %v", name, got, tc.want)
		}
	}
}

func TestSameZone(t *testing.T) {
	var nodes []placement.NodeInfo
	for i, labels := range []map[string]string{
		{"region": "eu", "zone": "1", "rack": "a"}, {"region": "eu", "zone": "1", "rack": "b"},
		{"region": "eu", "zone": "2"}, {"region": "us", "zone": "1"}, {"rack": "a"}, nil,
	} {
		nodes = append(nodes, placement.NodeInfo{ID: ids.NodeID(i + 1), Labels: labels})
	}
	for self, want := range map[ids.NodeID][]ids.NodeID{1: {1, 2}, 3: {3}, 4: {4}, 5: nil, 6: nil, 7: nil} {
		if got := SameZone(nodes, self); !reflect.DeepEqual(got, want) {
			t.Errorf("node %v: got %v, want %v", self, got, want)
		}
	}
}
