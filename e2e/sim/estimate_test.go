package sim

import (
	"math/rand/v2"
	"testing"
	"time"

	"github.com/pontoon-kv/pontoon/auth"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
)

// TestEstimatesFollowRanges checks that every node estimates a directory after its ranges have split, merged or moved.
// A listing reads only the directory's first key, so it does not correct a node's cached routes to the other ranges.
func TestEstimatesFollowRanges(t *testing.T) {
	bubble(t, func(t *testing.T) {
		c := New(t, Options{Nodes: 6})
		rng := rand.New(rand.NewPCG(c.opt.Seed, 0))
		for i := range Keys {
			putWithin(t, c, 1, Key(i), 5*time.Second)
		}
		request := &pontoonpb.KeysRequest{Separator: []byte(keysStart)}
		estimateThroughAllNodes := func(when string) {
			t.Helper()
			time.Sleep(5 * time.Second) // the directory is updated asynchronously
			for i := 1; i <= c.Size(); i++ {
				resp, err := c.Node(i).Process().Admin().Keys(auth.AsNode(t.Context()), request)
				if err != nil || !resp.Estimated || resp.Keys != Keys {
					t.Errorf("%s, node %d returned %v, %v; want an estimate of %d keys", when, i, resp, err, Keys)
				}
			}
		}

		estimateThroughAllNodes("at the start")
		middle := Key(Keys/2 + 1)
		c.must(c.Split(1, middle))
		estimateThroughAllNodes("after a split")
		c.must(c.Merge(1, Key(Keys/2)))
		estimateThroughAllNodes("after a merge")
		for range 3 {
			c.Move(1, middle, rng.Uint64())
			estimateThroughAllNodes("after a move")
		}
	})
}
