package router_test

import (
	"context"
	"errors"
	"sync/atomic"
	"testing"

	"github.com/pontoon-kv/pontoon/internal/peer/multicall"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	"github.com/pontoon-kv/pontoon/rangegroup"
	"github.com/pontoon-kv/pontoon/router"
	"github.com/pontoon-kv/pontoon/router/clienttest"
	"google.golang.org/protobuf/proto"
)

func learnLeader(t *testing.T, n *clienttest.Node, key string) {
	t.Helper()
	err := n.Client.Step(context.Background(), ids.UserKey([]byte(key)), pontoonpb.RangeCall_PREPARE, prepare(key), &pontoonpb.PrepareReply{}, false)
	if err != nil {
		t.Fatal(err)
	}
}

// Three nodes lead two ranges each. A step is sent again only under the rules of Step.
func TestSteps(t *testing.T) {
	keys := []string{"a", "b", "c", "d", "e", "f"}
	for name, tc := range map[string]struct {
		err                         error // of the calls with several steps
		idempotent                  bool
		single, executed, ambiguous int
	}{
		"one call per node": {nil, false, 0, 6, 0},
		"not sent":          {clienttest.ErrNotSent, false, 4, 6, 0},
		"lost":              {clienttest.ErrLost, false, 0, 6, 4},
		"lost, idempotent":  {clienttest.ErrLost, true, 4, 10, 0},
	} {
		t.Run(name, func(t *testing.T) {
			clienttest.Run(t, 3, keys[1:], func(c *clienttest.Cluster) {
				n := c.Nodes[1]
				for _, key := range keys {
					learnLeader(t, n, key)
				}
				var executed, ambiguous, prepared atomic.Int64
				for _, other := range c.Nodes {
					other.OnWrite = func(rangegroup.Request) error { executed.Add(1); return nil }
				}
				n.OnCall = func(_ ids.NodeID, kind router.CallKind, _ []byte) (error, bool) {
					if kind != router.CallSteps {
						return nil, true
					}
					return tc.err, tc.err == clienttest.ErrLost
				}
				before, replies := n.Calls(router.CallRange), make([]pontoonpb.PrepareReply, len(keys))
				n.Client.Steps(context.Background(), multicall.Round{
					Kind: pontoonpb.RangeCall_PREPARE, Idempotent: tc.idempotent, N: len(keys),
					Step: func(i int) (key []byte, req, reply proto.Message) {
						return ids.UserKey([]byte(keys[i])), prepare(keys[i]), &replies[i]
					},
					Done: func(_ context.Context, i int, err error) {
						if errors.As(err, new(*ids.AmbiguousError)) {
							ambiguous.Add(1)
						} else if err == nil && replies[i].Token != 0 {
							prepared.Add(1)
						}
					},
				})
				got := [...]int{
					n.Calls(router.CallSteps), n.Calls(router.CallRange) - before,
					int(executed.Load()), int(ambiguous.Load()), int(prepared.Load()),
				}
				if want := [...]int{2, tc.single, tc.executed, tc.ambiguous, len(keys) - tc.ambiguous}; got != want {
					t.Errorf("shared and single calls; executed, ambiguous and prepared steps: %v, want %v", got, want)
				}
			})
		})
	}
}
