package sim

import (
	"context"
	"fmt"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/pontoon-kv/pontoon/cmd/pontoon/node"
	"github.com/pontoon-kv/pontoon/internal/testing/longtest"
	"github.com/pontoon-kv/pontoon/multiraft/transport"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	"github.com/prometheus/client_golang/prometheus"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	clientv3 "go.etcd.io/etcd/client/v3"
	"google.golang.org/protobuf/proto"
)

// watchLoad is a cluster of five nodes with three replicas and delayed links, in which each key of the workload is
// updated in a loop. It counts the feed calls of watchingNode.
type watchLoad struct {
	*Cluster
	metrics    *prometheus.Registry
	oldSources bool // the other nodes supply no previous versions

	opens, polls, scans, fetches atomic.Int64

	acked sync.Map // revision → time of the put's response
	puts  atomic.Int64
}

const watchingNode = 5

func newWatchLoad(t *testing.T, seed uint64, ranges int, oldSources bool) *watchLoad {
	l := &watchLoad{metrics: prometheus.NewRegistry(), oldSources: oldSources}
	l.Cluster = New(t, Options{
		Seed: seed, Nodes: 5, Splits: ranges - 1, Delay: roundTrip / 2, Sync: -1,
		Configure: func(i int, cfg *node.Config) {
			if i != watchingNode {
				return
			}
			connect := cfg.Transport
			cfg.Registerer = l.metrics
			cfg.Transport = func(p node.TransportParams) (node.PeerTransport, error) {
				inner, err := connect(p)
				return feedCounter{inner, l}, err
			}
		},
	})
	return l
}

type feedCounter struct {
	node.PeerTransport
	l *watchLoad
}

func (f feedCounter) Go(
	ctx context.Context, to ids.NodeID, m transport.Method, payload []byte, done func([]byte, error),
) {
	var call pontoonpb.FeedCall
	if m == transport.MethodFeed && proto.Unmarshal(payload, &call) == nil {
		switch v := call.Versions; {
		case call.Open != nil:
			f.l.opens.Add(1)
			call.Open.PreviousStart, call.Open.PreviousEnd = nil, nil
		case call.Previous != nil:
			f.l.fetches.Add(1)
		case call.Next != nil:
			f.l.polls.Add(1)
			call.Next.Previous = nil
		case v != nil:
			f.l.scans.Add(1)
			call.Versions = &pontoonpb.FeedVersions{
				RangeId: v.RangeId, Start: v.Start, End: v.End, From: v.From, To: v.To, Index: v.Index,
				Below: v.Below, Generation: v.Generation,
			}
		}
		if f.l.oldSources {
			payload, _ = proto.Marshal(&call)
		}
	}
	f.PeerTransport.Go(ctx, to, m, payload, done)
}

// update starts one writer for each key.
func (l *watchLoad) update(valueBytes int) (stop func()) {
	var wg sync.WaitGroup
	var stopped atomic.Bool
	for i := range Keys {
		kv := l.Node(i%l.Size() + 1).KV()
		wg.Go(func() {
			for n := 0; !stopped.Load(); n++ {
				value := fmt.Sprint(n, strings.Repeat("v", valueBytes))
				resp, err := kv.Put(context.Background(), &pb.PutRequest{Key: []byte(Key(i)), Value: []byte(value)})
				if err != nil {
					l.t.Errorf("put: %v", err)
					return
				}
				l.acked.Store(resp.Header.Revision, time.Now())
				l.puts.Add(1)
			}
		})
	}
	return func() {
		stopped.Store(true)
		wg.Wait()
	}
}

// loadWatcher watches the workload's keys with prev_kv from their first revision, and checks every event.
type loadWatcher struct {
	events atomic.Int64
	delay  atomic.Int64 // the longest time from a put's response to its event
	stop   func()
}

func (l *watchLoad) watch() *loadWatcher {
	ctx, cancel := context.WithCancel(context.Background())
	client, done := l.Client(watchingNode, nil), make(chan struct{})
	w := &loadWatcher{stop: func() {
		cancel()
		<-done
		_ = client.Close()
	}}
	responses := client.Watch(ctx, keysStart, clientv3.WithRange(keysEnd), clientv3.WithRev(1), clientv3.WithPrevKV())
	go func() {
		defer close(done)
		last := map[string]*clientv3.Event{}
		for resp := range responses {
			for _, ev := range resp.Events {
				before := last[string(ev.Kv.Key)].GetKv()
				deleted := ev.Type == clientv3.EventTypeDelete
				if !deleted && ev.Kv.Version != before.GetVersion()+1 || !proto.Equal(ev.PrevKv, before) {
					l.t.Errorf("%s at %d: version %d with prev_kv at %d follows version %d at %d", ev.Kv.Key,
						ev.Kv.ModRevision, ev.Kv.Version, ev.PrevKv.GetModRevision(), before.GetVersion(), before.GetModRevision())
					return
				}
				if last[string(ev.Kv.Key)] = ev; deleted {
					delete(last, string(ev.Kv.Key))
				}
				if at, ok := l.acked.Load(ev.Kv.ModRevision); ok {
					w.delay.Store(max(w.delay.Load(), int64(time.Since(at.(time.Time)))))
				}
				w.events.Add(1)
			}
		}
	}()
	return w
}

// TestPrevKVCallsPerEvent: a prev_kv watcher on a node that lacks some ranges keeps up with updates, and makes no
// call per event. It also keeps up if the other nodes do not supply previous versions.
func TestPrevKVCallsPerEvent(t *testing.T) {
	longtest.Skip(t)
	for name, oldSources := range map[string]bool{"current sources": false, "old sources": true} {
		t.Run(name, func(t *testing.T) {
			seeds(t, func(t *testing.T, seed uint64) {
				l := newWatchLoad(t, seed, 5, oldSources)
				w := l.watch()
				defer w.stop()
				time.Sleep(time.Second)
				stop := l.update(100)
				time.Sleep(2 * time.Second)
				stop()
				time.Sleep(15 * roundTrip)
				events, delay := w.events.Load(), time.Duration(w.delay.Load())
				t.Logf("%d of %d events, at most %v late; %d remote feeds, %d polls, %d fetches of previous versions",
					events, l.puts.Load(), delay, l.opens.Load(), l.polls.Load(), l.fetches.Load())
				if l.opens.Load() == 0 || oldSources && l.fetches.Load() == 0 {
					t.Fatal("the watcher did not depend on other nodes")
				}
				if events != l.puts.Load() || delay > 15*roundTrip {
					t.Error("the watcher does not keep up")
				}
				if !oldSources && l.fetches.Load() > events/50 {
					t.Error("previous versions are fetched one by one")
				}
			})
		})
	}
}

// TestPrevKVOfDeletions: the events of lease revocations and range deletions carry their previous versions to a node
// that lacks the ranges, also after splits.
func TestPrevKVOfDeletions(t *testing.T) {
	seeds(t, func(t *testing.T, seed uint64) {
		l, ctx := newWatchLoad(t, seed, 5, false), context.Background()
		w, client := l.watch(), l.Client(1, nil)
		defer w.stop()
		defer client.Close()
		putAll := func(opts ...clientv3.OpOption) {
			var ops []clientv3.Op
			for i := range Keys {
				ops = append(ops, clientv3.OpPut(Key(i), fmt.Sprint(i, time.Now()), opts...))
			}
			_, err := client.Txn(ctx).Then(ops...).Commit()
			l.must(err)
		}
		lease, err := client.Grant(ctx, 60)
		l.must(err)
		putAll(clientv3.WithLease(lease.ID))
		_, err = client.Revoke(ctx, lease.ID)
		l.must(err)
		putAll()
		for i := 3; i < Keys; i += 6 {
			l.must(l.Split(1, Key(i)))
		}
		time.Sleep(time.Second)
		_, err = client.Delete(ctx, keysStart, clientv3.WithRange(keysEnd))
		l.must(err)
		time.Sleep(time.Second)
		if w.events.Load() != 4*Keys || l.opens.Load() == 0 || l.fetches.Load() > 0 {
			t.Errorf("%d events from %d remote feeds, with %d fetches", w.events.Load(), l.opens.Load(), l.fetches.Load())
		}
	})
}
