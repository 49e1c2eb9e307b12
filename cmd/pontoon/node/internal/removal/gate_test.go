package removal

import (
	"errors"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/pontoon-kv/pontoon/cmd/pontoon/node/internal/mesh"
	"github.com/pontoon-kv/pontoon/internal/peer/rejection"
	"github.com/pontoon-kv/pontoon/multiraft/transport"
	"github.com/pontoon-kv/pontoon/multiraft/transport/simnet"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
)

// TestGateStopsOpenConnection: node 1 fences node 2 while they are connected. Nothing passes in either direction
// from then on, and node 2 learns why.
func TestGateStopsOpenConnection(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		net := simnet.New(simnet.Options{})
		var fenced, told atomic.Bool
		var delivered atomic.Int32
		gates := map[ids.NodeID]*Gate{}
		for _, id := range []ids.NodeID{1, 2} {
			withoutDisconnect := struct{ mesh.Direct }{net.Join(id, 1)}
			g := NewGate(withoutDisconnect, func(peer ids.NodeID) bool { return peer == 2 && fenced.Load() },
				func(ids.NodeID) error { return rejection.Errorf(rejection.Fenced, "lost") },
				func(ids.NodeID, error) { told.Store(true) })
			g.HandleRaft(func(ids.NodeID, []*pontoonpb.RaftMessage) { delivered.Add(1) })
			g.Handle(transport.MethodExchange, func(_ ids.NodeID, _ []byte, reply func([]byte, error)) {
				delivered.Add(1)
				reply(nil, nil)
			})
			if err := g.Start(); err != nil {
				t.Fatal(err)
			}
			defer g.Close()
			gates[id] = g
		}
		for _, want := range []int32{4, 0} {
			var errs []error
			for id, g := range gates {
				g.SendRaft(3-id, []*pontoonpb.RaftMessage{{RangeId: 1}})
				for _, m := range []transport.Method{transport.MethodExchange, transport.MethodPing} {
					_, err := transport.Call(t.Context(), g, 3-id, m, nil)
					errs = append(errs, err)
				}
			}
			time.Sleep(10 * time.Millisecond)
			if got := delivered.Swap(0); got != want || told.Load() != fenced.Load() || gates[1].Alive(2) == fenced.Load() {
				t.Errorf("fenced: %v; %d messages passed, and node 2 knows: %v; %v", fenced.Load(), got, told.Load(), errors.Join(errs...))
			}
			fenced.Store(true)
		}
	})
}
