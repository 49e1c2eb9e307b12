package txn

import (
	"context"
	"fmt"
	"maps"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/pontoon-kv/pontoon/internal/flow/breaker"
	"github.com/pontoon-kv/pontoon/internal/flow/pace"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/rangegroup/eval"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/protobuf/proto"
)

const (
	hubNode    ids.NodeID = 1
	anchorNode ids.NodeID = 2 // leads the ranges of g and u
	otherNode  ids.NodeID = 3 // leads the other ranges
	clientNode ids.NodeID = 5
)

// coordinators is a cluster with a range for each first letter of a key. It counts the transactions that each node executes.
type coordinators struct {
	hub      ids.NodeID
	hubDown  bool
	hubState *dispatcher
	serving  atomic.Int64 // of the hub

	mu       sync.Mutex
	executed map[ids.NodeID]int
}

// newCoordinators also returns the dispatcher of clientNode.
func newCoordinators() (*coordinators, *dispatcher) {
	cs := &coordinators{hub: hubNode}
	cs.hubState = &dispatcher{forwarder: cs, pace: new(pace.Meter)}
	cfg := Config{Node: clientNode, Forwarder: cs, Breakers: breaker.New(breaker.Config{})}
	local := func(context.Context, proto.Message, eval.Spans) (proto.Message, error) {
		return cs.execute(clientNode), nil
	}
	return cs, newDispatcher(&cfg, new(pace.Meter), local)
}

func (cs *coordinators) execute(node ids.NodeID) proto.Message {
	// The hub's window grows only up to the transactions in progress, so the nodes must respond in a fixed order.
	time.Sleep(time.Duration(10+node) * time.Millisecond)
	cs.mu.Lock()
	defer cs.mu.Unlock()
	cs.executed[node]++
	return &pb.TxnResponse{}
}

func (cs *coordinators) Hub() ids.NodeID       { return cs.hub }
func (cs *coordinators) ForwardedBytes() int64 { return cs.serving.Load() }

func (cs *coordinators) ProbableLeader(key []byte) (*ids.Descriptor, ids.NodeID) {
	letter := key[1]
	d := &ids.Descriptor{ID: ids.RangeID(letter)}
	if letter == 'g' || letter == 'u' {
		return d, anchorNode
	}
	return d, otherNode
}

func (cs *coordinators) ForwardToLeader(_ context.Context, key []byte, _ proto.Message) (_ proto.Message, done bool, _ error) {
	_, leader := cs.ProbableLeader(key)
	return cs.execute(leader), true, nil
}

func (cs *coordinators) ForwardToHub(context.Context, proto.Message) (_ proto.Message, spare, done bool, _ error) {
	const requestBytes = 16 << 10
	if cs.hubDown {
		return nil, false, false, nil
	}
	cs.serving.Add(requestBytes)
	defer cs.serving.Add(-requestBytes)
	resp := cs.execute(cs.hub)
	return resp, cs.hubState.spare(), true, nil
}

// round runs one transaction for each client, all at once.
func (cs *coordinators) round(t *testing.T, d *dispatcher, clients int, keys func(i int) []string) {
	cs.executed = map[ids.NodeID]int{}
	var wg sync.WaitGroup
	for i := range clients {
		txn := putKeys("v", keys(i)...)
		wg.Go(func() {
			if _, err := d.execute(t.Context(), txn, eval.TxnSpans(txn)); err != nil {
				t.Error(err)
			}
		})
	}
	wg.Wait()
}

func TestChoiceOfCoordinator(t *testing.T) {
	distinct := func(i int) []string { return []string{fmt.Sprint("g", i), fmt.Sprint("n", i)} }
	hot := func(i int) []string { return []string{fmt.Sprint("g", i), "n"} }
	together := func(i int) []string { return []string{fmt.Sprint("g", i), "u"} }
	mixed := func(i int) []string { return [][]string{distinct(i), together(i)}[i%2] }
	for name, tc := range map[string]struct {
		clients int
		keys    func(int) []string
		busy    bool
		change  func(*coordinators) // before the last round
		want    ids.NodeID
	}{
		"one client":               {clients: 1, keys: distinct, want: anchorNode},
		"few clients":              {clients: 4, keys: distinct, want: hubNode},
		"few clients on a hot key": {clients: 4, keys: hot, want: hubNode},
		"load":                     {clients: 20, keys: distinct, want: hubNode},
		"one leader":               {clients: 20, keys: together, want: anchorNode},
		"one leader for some":      {clients: 20, keys: mixed, want: hubNode},
		"busy hub":                 {clients: 400, keys: distinct, busy: true, want: clientNode},
		"busy hub and a hot key":   {clients: 400, keys: hot, busy: true, want: hubNode},
		"the hub is down":          {clients: 20, keys: hot, change: func(cs *coordinators) { cs.hubDown = true }, want: anchorNode},
		"the hub moves":            {clients: 20, keys: hot, change: func(cs *coordinators) { cs.hub = otherNode }, want: otherNode},
		"this node is the hub":     {clients: 20, keys: hot, change: func(cs *coordinators) { cs.hub = clientNode }, want: clientNode},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				cs, d := newCoordinators()
				if tc.busy {
					cs.hubState.pace.Adjust(1, time.Second)
				}
				const rounds = 8
				for i := range rounds {
					if i == rounds-1 && tc.change != nil {
						tc.change(cs)
					}
					cs.round(t, d, tc.clients, tc.keys)
					if i == 0 && tc.want == clientNode && tc.busy && cs.executed[hubNode] > 8 {
						t.Errorf("%d transactions went to the hub before it had responded", cs.executed[hubNode])
					}
				}
				if !maps.Equal(cs.executed, map[ids.NodeID]int{tc.want: tc.clients}) {
					t.Errorf("transactions by coordinator: %v, want all at node %v", cs.executed, tc.want)
				}
			})
		})
	}
}

// A range stops following its scattered transactions to the hub once they have ceased, and the dispatcher forgets it.
func TestFollowingEnds(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		cs, d := newCoordinators()
		together := func(int) []string { return []string{"g", "u"} }
		cs.round(t, d, 4, func(i int) []string { return []string{fmt.Sprint("g", i), "n"} })
		cs.round(t, d, 2*txnsRemembered, together)
		if cs.executed[hubNode] != txnsRemembered-1 || len(d.followUntil) > 0 {
			t.Errorf("transactions by coordinator: %v; ranges that still follow: %v", cs.executed, d.followUntil)
		}
	})
}

// On a slow network, one application's contention does not send the transactions of another to the hub.
func TestContentionOfOthersOnSlowNetwork(t *testing.T) {
	_, d := newCoordinators()
	d.pace.Observe(hubNode, 10*time.Millisecond)
	choose := func(keys ...string) coordinator {
		where, _ := d.choose(eval.TxnSpans(putKeys("v", keys...)))
		return where
	}
	for range 4 {
		choose("g", "n")
	}
	if got := choose("g", "n"); got != atHub {
		t.Errorf("the coordinator of a contended transaction is %d, want the hub", got)
	}
	if got := choose("a", "u"); got != atAnchor {
		t.Errorf("the coordinator of another is %d, want the anchor's leader", got)
	}
}
