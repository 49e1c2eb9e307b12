package admin

import (
	"testing"
	"time"

	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
)

func TestLatestCredible(t *testing.T) {
	at := time.Unix(1000, 0)
	type moment struct{ revision, secondsBefore int64 }
	for name, tc := range map[string]struct {
		moments []moment
		want    int64
	}{
		"a slow clock has recorded a later change": {[]moment{{7, 600}, {8, 3}, {7, 600}}, 7},
		"one of two clocks may be slow":            {[]moment{{8, 3}, {7, 600}}, 7},
		"most nodes have recorded the change":      {[]moment{{9, 1}, {7, 600}, {8, 3}}, 8},
		"the others were down":                     {[]moment{{2, 900}, {8, 11}, {2, 900}}, 8},
		"the others have joined later":             {[]moment{{0, 0}, {8, 3}, {0, 0}}, 8},
		"no node has a record":                     {[]moment{{0, 0}}, 0},
	} {
		answers := []*pontoonpb.RevisionAtResponse{nil} // from a node of 0.9.0
		for _, m := range tc.moments {
			recorded := at.Add(-time.Duration(m.secondsBefore) * time.Second)
			answers = append(answers, &pontoonpb.RevisionAtResponse{Revision: m.revision, TimeUnixNano: recorded.UnixNano()})
		}
		if got := latestCredible(answers, at).GetRevision(); got != tc.want {
			t.Errorf("%s: got revision %d, want %d", name, got, tc.want)
		}
	}
}
