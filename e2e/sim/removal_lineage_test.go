package sim

import (
	"errors"
	"testing"
	"time"

	"github.com/pontoon-kv/pontoon/cmd/pontoon/node"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
)

// TestRemovedNodeEndsOnOneClaim: two of three members are replaced in turn, and the first one returns. Only one of the
// voters that it knows is left to tell it of its removal.
func TestRemovedNodeEndsOnOneClaim(t *testing.T) {
	for name, tc := range map[string]struct{ down, recovered bool }{
		"isolated": {}, "down": {down: true}, "down, long after a recovery": {down: true, recovered: true},
	} {
		t.Run(name, func(t *testing.T) {
			bubble(t, func(t *testing.T) {
				c := New(t, Options{Seed: 1, Splits: 1, Configure: func(_ int, cfg *node.Config) { cfg.WaitWhenFenced = true }})
				settle := func() {
					time.Sleep(5 * time.Second)
					c.Eventually(2*time.Minute, "settled", func() error { return c.Settled(1, 3) })
				}
				replace := func(i int) {
					time.Sleep(noticed)
					c.SetState(1, i, pontoonpb.NodeState_NODE_GONE)
					c.Join()
					settle()
				}
				first, second := 3, 2
				if tc.recovered {
					c.lose(2, 3)
					time.Sleep(noticed)
					c.mustRecover(1)
					c.Join()
					c.Join()
					settle()
					first, second = 5, 4
				}
				time.Sleep(noticed)
				if c.mayEnd(first); tc.down {
					c.Kill(first)
				} else {
					c.Isolate(first)
				}
				replace(first)
				c.Kill(second)
				replace(second)
				var err error
				if tc.down {
					err = c.Node(first).RestartToFail(time.Minute)
				} else {
					c.Reconnect(first)
					time.Sleep(time.Minute)
					err = c.Node(first).ended()
				}
				if !errors.Is(err, node.ErrRemoved) || errors.Is(err, node.ErrFenced) {
					t.Errorf("the node has not ended as removed: %v", err)
				}
				c.Kill(first)
			})
		})
	}
}
