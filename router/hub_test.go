package router_test

import (
	"context"
	"fmt"
	"maps"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/rangegroup/eval"
	"github.com/pontoon-kv/pontoon/router"
	"github.com/pontoon-kv/pontoon/router/clienttest"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/protobuf/proto"
)

// coordinators counts the transactions that each node executes.
type coordinators struct {
	mu       sync.Mutex
	executed map[ids.NodeID]int
}

type txnerFunc func() (proto.Message, error)

func (f txnerFunc) Execute(context.Context, proto.Message, eval.Spans) (proto.Message, error) {
	return f()
}

func (cs *coordinators) install(n *clienttest.Node) {
	execute := txnerFunc(func() (proto.Message, error) {
		// The hub's window grows only up to the transactions in progress, so the nodes must respond in a fixed order.
		time.Sleep(time.Duration(10+n.ID) * time.Millisecond)
		cs.mu.Lock()
		defer cs.mu.Unlock()
		cs.executed[n.ID]++
		return &pb.TxnResponse{}, nil
	})
	n.Txner = execute
	n.Handlers = map[router.CallKind]clienttest.Handler{
		router.CallForward: n.Client.HandleForward(router.Coordinators{
			Txn: func(context.Context, proto.Message, eval.Spans, int) (proto.Message, error) { return execute() },
		}),
	}
}

// round runs one transaction for each client, all at once.
func (cs *coordinators) round(t *testing.T, n *clienttest.Node, clients int, keys func(i int) []string) {
	cs.executed = map[ids.NodeID]int{}
	var wg sync.WaitGroup
	for i := range clients {
		txn := &pb.TxnRequest{}
		for _, key := range keys(i) {
			txn.Success = append(txn.Success, &pb.RequestOp{Request: &pb.RequestOp_RequestPut{RequestPut: &pb.PutRequest{Key: []byte(key)}}})
		}
		m := router.TxnMutation(txn)
		m.Txner = n.Txner
		wg.Go(func() {
			if _, err := n.Client.Write(context.Background(), &m); err != nil {
				t.Error(err)
			}
		})
	}
	wg.Wait()
}

func TestChoiceOfCoordinator(t *testing.T) {
	const hub, anchor, client = 1, 2, 5
	distinct := func(i int) []string { return []string{fmt.Sprint("g", i), fmt.Sprint("n", i)} }
	hot := func(i int) []string { return []string{fmt.Sprint("g", i), "n"} }
	together := func(i int) []string { return []string{fmt.Sprint("g", i), "u"} }
	mixed := func(i int) []string { return [][]string{distinct(i), together(i)}[i%2] }
	for name, tc := range map[string]struct {
		clients int
		keys    func(int) []string
		change  func(*clienttest.Cluster)
		want    ids.NodeID
	}{
		"one client":               {1, distinct, nil, anchor},
		"few clients":              {4, distinct, nil, hub},
		"few clients on a hot key": {4, hot, nil, hub},
		"load":                     {20, distinct, nil, hub},
		"one leader":               {20, together, nil, anchor},
		"one leader for some":      {20, mixed, nil, hub},
		"busy hub":                 {400, distinct, nil, client},
		"busy hub and a hot key":   {400, hot, nil, hub},
		"the hub is down":          {20, hot, func(c *clienttest.Cluster) { c.Nodes[hub].Dead.Store(true) }, anchor},
		"the hub moves": {20, hot, func(c *clienttest.Cluster) {
			for _, n := range c.Nodes {
				n.Hub = 3
			}
		}, 3},
		"an unused range moves": {20, hot, func(c *clienttest.Cluster) { c.Lead(ids.FirstUserRange, 3) }, hub},
	} {
		t.Run(name, func(t *testing.T) {
			clienttest.Run(t, 5, []string{"f", "m", "t"}, func(c *clienttest.Cluster) {
				c.Move(ids.FirstUserRange+3, anchor, 3, 4)
				c.Lead(ids.FirstUserRange+3, anchor)
				busy := strings.HasPrefix(name, "busy")
				if busy {
					c.Nodes[hub].Meter.Adjust(1, time.Second)
				}
				var cs coordinators
				for _, n := range c.Nodes {
					n.Hub = hub
					cs.install(n)
				}
				for _, key := range []string{"g", "n", "u"} {
					learnLeader(t, c.Nodes[client], key)
				}
				const rounds = 8
				for i := range rounds {
					if i == rounds-1 && tc.change != nil {
						tc.change(c)
					}
					cs.round(t, c.Nodes[client], tc.clients, tc.keys)
					if busy && tc.want != hub && i == 0 && cs.executed[hub] > 8 {
						t.Errorf("%d transactions went to the hub before it had responded", cs.executed[hub])
					}
				}
				if !maps.Equal(cs.executed, map[ids.NodeID]int{tc.want: tc.clients}) {
					t.Errorf("transactions by coordinator: %v, want all at node %v", cs.executed, tc.want)
				}
			})
		})
	}
}
