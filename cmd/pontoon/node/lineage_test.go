package node

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/pontoon-kv/pontoon/proto/ids"
)

// TestSameLineage: one peer's claim counts as committed only if no recovery can lie between the two catalogs.
func TestSameLineage(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ms := machines(t, 3)
		startAll(ms)
		time.Sleep(time.Second)
		member := ms[1].n.ID()
		for name, tc := range map[string]struct {
			peer    ids.NodeID
			lineage uint64
			want    bool
		}{
			"a member":            {member, 1, true},
			"an earlier release":  {member, 0, false},
			"a recovered catalog": {member, 2, false},
			"another side's node": {member + 1000, 1, false},
		} {
			if got := (claimChecker{ms[0].n}).sameLineage(tc.peer, tc.lineage); got != tc.want {
				t.Errorf("%s: got %v", name, got)
			}
		}
	})
}
