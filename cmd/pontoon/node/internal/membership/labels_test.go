package membership

import (
	"reflect"
	"testing"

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
