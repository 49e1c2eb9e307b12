package sim

import (
	"bytes"
	"context"
	"fmt"
	"math/rand/v2"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/pontoon-kv/pontoon/cmd/pontoon/node"
	"github.com/pontoon-kv/pontoon/multiraft/transport"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	clientv3 "go.etcd.io/etcd/client/v3"
)

// traffic is the bytes that all nodes have sent one another.
type traffic struct{ raft, feeds, calls atomic.Int64 }

// meteredPeers adds to traffic.
type meteredPeers struct {
	node.PeerTransport
	*traffic
}

func (p meteredPeers) SendRaft(to ids.NodeID, msgs []*pontoonpb.RaftMessage) bool {
	return peerBytes{p.PeerTransport, &p.raft}.SendRaft(to, msgs)
}

func (p meteredPeers) Go(ctx context.Context, to ids.NodeID, m transport.Method, payload []byte, done func([]byte, error)) {
	total := &p.calls
	if m == transport.MethodFeed {
		total = &p.feeds
	}
	peerBytes{p.PeerTransport, total}.Go(ctx, to, m, payload, done)
}

// TestBytesPerWatchedUpdate: on six nodes with three replicas and a prev_kv watcher each, an update's value crosses the
// network once to the leader, once to each follower, and once to each node without a replica. Only those nodes get the
// previous value, and only as far as it differs.
func TestBytesPerWatchedUpdate(t *testing.T) {
	bubble(t, func(t *testing.T) {
		raft, feeds, calls := valuesPerWatchedUpdate(t)
		t.Logf("Raft %.2f, feeds %.2f and other calls %.2f times the value", raft, feeds, calls)
		if raft > 2.2 || feeds > 3.5 || calls > 1.2 {
			t.Error("want Raft 2, feeds 3 and other calls 5/6")
		}
	})
}

func valuesPerWatchedUpdate(t *testing.T) (raft, feeds, calls float64) {
	const nodes, ranges, valueBytes, rounds = 6, 6, 10_000, 12
	key := func(i int) string { return fmt.Sprint("/pods/", i) }
	var sent traffic
	c := New(t, Options{Seed: 1, Nodes: nodes, Replicas: 3, Policy: node.LeadersSpread, Configure: func(_ int, cfg *node.Config) {
		connect := cfg.Transport
		cfg.InitialSplits = nil
		for i := 1; i < ranges; i++ {
			cfg.InitialSplits = append(cfg.InitialSplits, []byte(key(i)))
		}
		cfg.Transport = func(p node.TransportParams) (node.PeerTransport, error) {
			inner, err := connect(p)
			return meteredPeers{inner, &sent}, err
		}
	}})
	ctx, rng := context.Background(), rand.NewChaCha8([32]byte{})
	var watching sync.WaitGroup
	defer watching.Wait()
	var events atomic.Int64
	var clients []*clientv3.Client
	for i := range nodes {
		client := c.Client(i+1, nil)
		defer client.Close()
		clients = append(clients, client)
		responses := client.Watch(ctx, "/pods/", clientv3.WithPrefix(), clientv3.WithRev(1), clientv3.WithPrevKV())
		watching.Go(func() {
			last := map[string][]byte{}
			for resp := range responses {
				for _, ev := range resp.Events {
					if !bytes.Equal(ev.PrevKv.GetValue(), last[string(ev.Kv.Key)]) {
						t.Errorf("node %d has another previous value at revision %d", i+1, ev.Kv.ModRevision)
					}
					last[string(ev.Kv.Key)] = ev.Kv.Value
					events.Add(1)
				}
			}
		})
	}
	value, revisions, updates := make([]byte, valueBytes), make([]int64, ranges), int64(0)
	_, _ = rng.Read(value)
	update := func(rounds int, then time.Duration) { // as kube-apiserver does
		for n := range rounds * ranges {
			i, at := n%ranges, rng.Uint64()%(valueBytes-20)
			_, _ = rng.Read(value[at : at+20])
			resp, err := clients[n/ranges%nodes].Txn(ctx).If(clientv3.Compare(clientv3.ModRevision(key(i)), "=", revisions[i])).
				Then(clientv3.OpPut(key(i), string(value))).Else(clientv3.OpGet(key(i))).Commit()
			c.must(err)
			revisions[i], updates = resp.Header.Revision, updates+1
		}
		time.Sleep(then)
	}
	time.Sleep(time.Second)
	update(20, 7*time.Second) // until the feeds have moved to the local replicas
	sent.raft.Store(0)
	sent.feeds.Store(0)
	sent.calls.Store(0)
	update(rounds, 100*time.Millisecond)
	if events.Load() != updates*nodes {
		t.Errorf("%d events for %d updates", events.Load(), updates)
	}
	const written = rounds * ranges * valueBytes
	return float64(sent.raft.Load()) / written, float64(sent.feeds.Load()) / written, float64(sent.calls.Load()) / written
}
