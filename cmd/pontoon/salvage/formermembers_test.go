package salvage

import (
	"bytes"
	"testing"
	"testing/synctest"
	"time"

	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
)

// TestDisksOfFormerMembers: the disks of removed and lost nodes turn up. The survivor has stored that it rejects them,
// which must neither stall salvage nor cost the survivor's writes.
func TestDisksOfFormerMembers(t *testing.T) {
	for name, tc := range map[string]struct {
		removed, recovered bool
		dirs               []string
	}{
		"removed":          {true, false, []string{dirOf(2), dirOf(0)}},
		"lost":             {false, true, []string{dirOf(0), dirOf(1)}},
		"lost majority":    {false, true, []string{dirOf(2), dirOf(1), dirOf(0)}},
		"removed and lost": {true, true, []string{dirOf(0), dirOf(1), dirOf(2)}},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				c := start(t, 3)
				defer c.close()
				c.put(t, "k1", "early value")
				time.Sleep(8 * time.Second)
				_ = c.nodes[2].Close()
				time.Sleep(8 * time.Second)
				if tc.removed {
					if err := c.nodes[0].SetNodeState(t.Context(), c.nodes[2].ID(), pontoonpb.NodeState_NODE_GONE); err != nil {
						t.Fatal(err)
					}
				}
				if tc.recovered {
					_ = c.nodes[1].Close()
					time.Sleep(8 * time.Second)
					c.recoverFirst(t)
				}
				c.put(t, "k7", "late value")
				time.Sleep(8 * time.Second)
				_, file, err := save(Options{FS: c.crash(), Dirs: tc.dirs})
				if err != nil || !bytes.Contains(file, []byte("early value")) || !bytes.Contains(file, []byte("late value")) {
					t.Fatalf("a write is missing: %v", err)
				}
			})
		})
	}
}

// recoverFirst runs range recover on the first node.
func (c *cluster) recoverFirst(t *testing.T) {
	t.Helper()
	req := &pontoonpb.RecoveryRequest{}
	plan, err := c.nodes[0].Recovery().RecoveryPlan(t.Context(), req)
	if err != nil {
		t.Fatal(err)
	}
	for _, lost := range plan.Lost {
		req.Lost = append(req.Lost, lost.Id)
	}
	if _, err := c.nodes[0].Recovery().RangeRecover(t.Context(), req); err != nil {
		t.Fatal(err)
	}
}
