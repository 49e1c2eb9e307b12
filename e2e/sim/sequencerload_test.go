package sim

import (
	"context"
	"fmt"
	"maps"
	"math/rand/v2"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/pontoon-kv/pontoon/cmd/pontoon/node"
	"github.com/pontoon-kv/pontoon/internal/testing/longtest"
	"github.com/pontoon-kv/pontoon/multiraft/transport"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.uber.org/zap"
)

// sequencerWorld is a large cluster with a round trip of 0.75 ms, which counts its messages.
type sequencerWorld struct {
	*Cluster
	t      *testing.T
	ranges int

	mu   sync.Mutex
	sent sentMessages
	dead int // a node whose last Raft messages are lost, and do not count
}

// sentMessages counts messages. A call and its response are one.
type sentMessages struct {
	calls   map[transport.Method]int
	callsTo map[ids.NodeID]int
	raft    map[ids.RangeID]int
}

func sumOf[K comparable](counts map[K]int) (sum int) {
	for _, n := range counts {
		sum += n
	}
	return sum
}

type sequencerWorldTransport struct {
	node.PeerTransport
	w    *sequencerWorld
	node int
}

func (t sequencerWorldTransport) Go(ctx context.Context, to ids.NodeID, m transport.Method, b []byte, done func([]byte, error)) {
	t.w.mu.Lock()
	t.w.sent.calls[m]++
	t.w.sent.callsTo[to]++
	t.w.mu.Unlock()
	t.PeerTransport.Go(ctx, to, m, b, done)
}

func (t sequencerWorldTransport) SendRaft(to ids.NodeID, msgs []*pontoonpb.RaftMessage) bool {
	t.w.mu.Lock()
	for _, m := range msgs {
		if t.node != t.w.dead {
			t.w.sent.raft[ids.RangeID(m.RangeId)]++
		}
	}
	t.w.mu.Unlock()
	return t.PeerTransport.SendRaft(to, msgs)
}

func newSequencerWorld(t *testing.T, nodes, ranges int) *sequencerWorld {
	w := &sequencerWorld{t: t, ranges: ranges}
	w.takeCounts()
	var splits [][]byte
	for r := 1; r < ranges; r++ {
		splits = append(splits, w.key(r, 0))
	}
	w.Cluster = New(t, Options{
		Seed: 1, Nodes: nodes, Splits: -1, Policy: node.LeadersSpread, Drift: -1,
		Delay: 300 * time.Microsecond, Jitter: 150 * time.Microsecond,
		Configure: func(i int, cfg *node.Config) {
			connect := cfg.Transport
			cfg.InitialSplits, cfg.OnLogWrite = splits, nil
			if !*logFlag {
				cfg.Logger = zap.NewNop()
			}
			cfg.Transport = func(p node.TransportParams) (node.PeerTransport, error) {
				inner, err := connect(p)
				return sequencerWorldTransport{inner, w, i}, err
			}
		},
	})
	time.Sleep(3 * time.Second)
	for _, n := range w.all() { // every node learns every leader
		_, err := n.KV().Range(t.Context(), &pb.RangeRequest{Key: []byte("w/"), RangeEnd: []byte("w0"), Limit: 1})
		w.must(err)
	}
	return w
}

// takeCounts returns the messages since its last call.
func (w *sequencerWorld) takeCounts() sentMessages {
	w.mu.Lock()
	defer w.mu.Unlock()
	sent := w.sent
	w.sent = sentMessages{map[transport.Method]int{}, map[ids.NodeID]int{}, map[ids.RangeID]int{}}
	return sent
}

func (w *sequencerWorld) key(r, i int) []byte { return fmt.Appendf(nil, "w/%06d/%03d", r, i) }

// put writes the current time to a key of a range.
func (w *sequencerWorld) put(n *Node, r int) error {
	_, err := n.KV().Put(w.t.Context(), &pb.PutRequest{Key: w.key(r, rand.IntN(10)), Value: fmt.Append(nil, time.Now().UnixNano())})
	return err
}

func (w *sequencerWorld) putAnywhere(n *Node) error { return w.put(n, rand.IntN(w.ranges)) }

// offer starts requests at random times and nodes, and returns when the last one has started. wait returns their median
// latency.
func (w *sequencerWorld) offer(count, perSecond int, do func(*Node) error) (wait func() time.Duration) {
	var wg sync.WaitGroup
	took, nodes := make([]time.Duration, count), slices.DeleteFunc(slices.Clone(w.all()), func(n *Node) bool { return !n.Up() })
	for i := range count {
		wg.Go(func() {
			began := time.Now()
			if err := do(nodes[rand.IntN(len(nodes))]); err != nil {
				w.t.Error(err)
			}
			took[i] = time.Since(began)
		})
		time.Sleep(time.Duration(rand.ExpFloat64() * float64(time.Second) / float64(perSecond)))
	}
	return func() time.Duration {
		wg.Wait()
		slices.Sort(took)
		return took[count/2]
	}
}

// lagWatcher counts the events of all ranges, and notes the longest time from the start of a put to its event.
type lagWatcher struct{ events, previous, lag atomic.Int64 }

func (w *sequencerWorld) watch(at int) *lagWatcher {
	l, cl := &lagWatcher{}, w.Client(at, nil)
	w.t.Cleanup(func() { _ = cl.Close() })
	ch := cl.Watch(w.t.Context(), "w/", clientv3.WithPrefix(), clientv3.WithPrevKV(), clientv3.WithCreatedNotify())
	<-ch
	go func() {
		for r := range ch {
			for _, e := range r.Events {
				var began int64
				_, _ = fmt.Sscan(string(e.Kv.Value), &began)
				l.lag.Store(max(l.lag.Load(), time.Now().UnixNano()-began))
				if (e.PrevKv != nil) == e.IsModify() {
					l.previous.Add(1)
				}
				l.events.Add(1)
			}
		}
	}()
	return l
}

func (w *sequencerWorld) awaitEvents(l *lagWatcher, events int) {
	w.Eventually(30*time.Second, "all events", func() error {
		if got, previous := l.events.Load(), l.previous.Load(); got != int64(events) || previous != got {
			return fmt.Errorf("%d of %d events, %d with the right prev_kv", got, events, previous)
		}
		return nil
	})
}

// No node gets more than 25,000 calls a second, and the throttling ends with the load.
func TestSequencerLoadIsBounded(t *testing.T) {
	longtest.Skip(t)
	nodes, ranges, count := 20, 100, 4000
	if *full {
		nodes, ranges, count = 100, 1000, 10_000
	}
	bubble(t, func(t *testing.T) {
		w := newSequencerWorld(t, nodes, ranges)
		before := w.offer(50, 100, w.putAnywhere)()
		hot := w.rangesOfOtherNodes(4)
		for _, load := range []struct {
			name string
			do   func(*Node) error
		}{
			{"puts to all ranges", w.putAnywhere},
			{"puts to ranges of four nodes", func(n *Node) error {
				if rand.IntN(20) == 0 {
					return w.putAnywhere(n)
				}
				return w.put(n, hot[rand.IntN(len(hot))])
			}},
			{"gets from ranges of four nodes", func(n *Node) error { // the readers' nodes ask the voters for proofs
				_, err := n.KV().Range(t.Context(), &pb.RangeRequest{Key: w.key(hot[rand.IntN(len(hot))], 0)})
				return err
			}},
		} {
			warm := w.offer(count, 100_000, load.do)
			w.takeCounts()
			began := time.Now()
			wait := w.offer(count, 100_000, load.do)
			sent, took := w.takeCounts(), time.Since(began)
			warm()
			most := 0.0
			for _, r := range w.placementVoters() {
				most = max(most, float64(sent.callsTo[r.Node])/took.Seconds())
			}
			t.Logf("%s: at most %.0f calls/s at a placement voter, median latency %v", load.name, most, wait())
			// Every node also serves its share of the requests. That is 1,000 a second at full size.
			if limit := 24_000 + 100_000/float64(nodes); most > limit {
				t.Errorf("%s: %.0f calls/s at a placement voter, expected at most %.0f", load.name, most, limit)
			}
		}
		time.Sleep(100 * time.Millisecond)
		if after := w.offer(200, 2000, w.putAnywhere)(); after > before*5/4 {
			t.Errorf("the median put takes %v under a light load, and %v without load", after, before)
		}
	})
}

func (w *sequencerWorld) placementVoters() []ids.ReplicaDesc {
	ds, err := w.Node(1).Process().Directory(w.t.Context())
	w.must(err)
	return ds[slices.IndexFunc(ds, func(d *ids.Descriptor) bool { return d.ID == ids.PlacementRange })].Replicas
}

// rangesOfOtherNodes returns one range for each of n leading nodes that are not placement voters.
func (w *sequencerWorld) rangesOfOtherNodes(n int) []int {
	voters, byLeader := w.placementVoters(), map[ids.NodeID]int{}
	for r := 0; len(byLeader) < n; r++ {
		leader := w.Node(w.Leader(RangeID(r))).id
		if !slices.ContainsFunc(voters, func(v ids.ReplicaDesc) bool { return v.Node == leader }) {
			byLeader[leader] = r
		}
	}
	return slices.Collect(maps.Values(byLeader))
}

// The node leases of a million Kubernetes nodes: 100,000 updates a second of one prefix, which several API servers watch.
func TestSequencerLoadWithWatchers(t *testing.T) {
	longtest.Skip(t)
	nodes, ranges, watching, count := 12, 120, 4, 4000
	if *full {
		nodes, ranges, watching, count = 30, 300, 10, 20_000
	}
	bubble(t, func(t *testing.T) {
		w := newSequencerWorld(t, nodes, ranges)
		var watchers []*lagWatcher
		for i := range watching {
			watchers = append(watchers, w.watch(1+i*nodes/watching))
		}
		w.offer(10, 20, w.putAnywhere)()
		warm := w.offer(count/2, 100_000, w.putAnywhere)
		w.takeCounts()
		wait := w.offer(count, 100_000, w.putAnywhere)
		sent := w.takeCounts()
		warm()
		median, lag := wait(), time.Duration(0)
		for _, l := range watchers {
			w.awaitEvents(l, 10+count/2+count)
			lag = max(lag, time.Duration(l.lag.Load()))
		}
		perPut := float64(sumOf(sent.calls)+sumOf(sent.raft)) / float64(count)
		t.Logf("%.1f messages per put (%d of Raft, calls by method %v), median put %v, longest lag %v",
			perPut, sumOf(sent.raft), sent.calls, median, lag)
		if perPut > 10 || lag >= 100*time.Millisecond {
			t.Errorf("%.1f messages per put and a lag of %v, expected at most 10 and under 100 ms", perPut, lag)
		}
	})
}
