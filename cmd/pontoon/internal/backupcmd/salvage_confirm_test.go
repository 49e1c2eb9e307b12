package backupcmd

import (
	"strings"
	"testing"

	"github.com/pontoon-kv/pontoon/cmd/pontoon/salvage"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
)

func wholeSurvey() *salvage.Survey {
	whole := salvage.Range{ID: 1, Found: 3, Votes: 3, Span: ids.UserSpace}
	return &salvage.Survey{Ranges: []salvage.Range{whole}, Placement: whole, Leases: whole}
}

// TestSalvageSaysWhatMayBeMissing: only a survey without any doubt reassures.
func TestSalvageSaysWhatMayBeMissing(t *testing.T) {
	for name, tc := range map[string]struct {
		change           func(*salvage.Survey)
		reassures, warns bool
	}{
		"all directories":     {func(*salvage.Survey) {}, true, false},
		"a quorum":            {func(s *salvage.Survey) { s.Ranges[0].Found = 2 }, true, true},
		"keys lack quorum":    {func(s *salvage.Survey) { s.Ranges[0].Found = 1 }, false, true},
		"leases lack quorum":  {func(s *salvage.Survey) { s.Leases.Found = 1 }, false, true},
		"users lack quorum":   {func(s *salvage.Survey) { s.Placement.Found = 1 }, false, true},
		"a caveat":            {func(s *salvage.Survey) { s.Caveats = []string{"some may be missing"} }, false, true},
		"rewound to the last": {func(s *salvage.Survey) { s.Rewound = &salvage.Rewound{Revision: 5, Newest: 5} }, false, true},
	} {
		var out strings.Builder
		s := wholeSurvey()
		tc.change(s)
		err, says := printSurvey(&out, s, false), func(text string) bool { return strings.Contains(out.String(), text) }
		if err != nil || says("nothing that was acknowledged") != tc.reassures || says("may be missing") != tc.warns {
			t.Errorf("%s: error %v after:\n%s", name, err, out.String())
		}
	}
}

// TestSalvageListsInDoubt: only --rewind=false leaves batches in doubt, and has accepted them.
func TestSalvageListsInDoubt(t *testing.T) {
	var out strings.Builder
	s := wholeSurvey()
	s.InDoubt = []*pontoonpb.BatchInDoubt{{Id: "b1"}}
	err := printSurvey(&out, s, false)
	if err != nil || !strings.Contains(out.String(), "b1 has no known outcome") || strings.Contains(out.String(), "nothing that was acknowledged") {
		t.Errorf("error %v after:\n%s", err, out.String())
	}
}
