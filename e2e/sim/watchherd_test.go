package sim

import (
	"context"
	"fmt"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/pontoon-kv/pontoon/cmd/pontoon/node"
	"github.com/pontoon-kv/pontoon/multiraft/transport"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	"github.com/prometheus/client_golang/prometheus"
	clientv3 "go.etcd.io/etcd/client/v3"
	"google.golang.org/protobuf/proto"
)

// herd is a cluster of five nodes with three replicas and a range for each key of the workload. It counts what
// catch-ups cost.
type herd struct {
	*Cluster
	registries [5]*prometheus.Registry
	calls      atomic.Int64 // for passes over history and for previous versions
}

type historyCounter struct {
	node.PeerTransport
	calls *atomic.Int64
}

func (h historyCounter) Go(ctx context.Context, to ids.NodeID, m transport.Method, payload []byte, done func([]byte, error)) {
	var call pontoonpb.FeedCall
	if m == transport.MethodFeed && proto.Unmarshal(payload, &call) == nil {
		// A new feed reads up to the greatest revision. That is not a pass.
		if call.VersionsBatch != nil || call.Previous != nil || call.Versions != nil && call.Versions.To < 1<<62 {
			h.calls.Add(1)
		}
	}
	h.PeerTransport.Go(ctx, to, m, payload, done)
}

func newHerd(t *testing.T, seed uint64) *herd {
	h := &herd{}
	h.Cluster = New(t, Options{
		Seed: seed, Nodes: len(h.registries), Splits: Keys - 1, Delay: roundTrip / 2, Sync: -1,
		Configure: func(i int, cfg *node.Config) {
			h.registries[i-1] = prometheus.NewRegistry()
			connect := cfg.Transport
			cfg.Registerer = h.registries[i-1]
			cfg.Transport = func(p node.TransportParams) (node.PeerTransport, error) {
				inner, err := connect(p)
				return historyCounter{inner, &h.calls}, err
			}
		},
	})
	return h
}

// total returns the sum of a counter over all nodes.
func (h *herd) total(name string) (n int64) {
	for _, reg := range h.registries {
		families, err := reg.Gather()
		h.must(err)
		for _, f := range families {
			if f.GetName() == name {
				n += int64(f.Metric[0].GetCounter().GetValue())
			}
		}
	}
	return n
}

// resume runs n watchers at once, until each has got the update to "new" with its previous version. It returns the
// passes, calls and scans that they took.
func (h *herd) resume(n int, watch func(i int) (string, []clientv3.OpOption)) (passes, calls, scans int64) {
	const passesTotal, scansTotal = "pontoon_watch_catch_up_windows_total", "pontoon_history_scans_total"
	passes, calls, scans = h.total(passesTotal), h.calls.Load(), h.total(scansTotal)
	// The client is not reused. It reads no responses while it sends a request, so its many cancellations can
	// deadlock a simulated stream, whose buffers are far smaller than those of gRPC.
	client := h.Client(watchingNode, nil)
	defer client.Close()
	ctx, cancel := context.WithTimeout(context.Background(), time.Minute)
	defer cancel()
	var wg sync.WaitGroup
	for i := range n {
		wg.Go(func() {
			key, opts := watch(i)
			resp := <-client.Watch(ctx, key, append(opts, clientv3.WithPrevKV())...)
			if ev := resp.Events; len(ev) != 1 || string(ev[0].Kv.Value) != "new" || string(ev[0].PrevKv.GetValue()) != "old" {
				h.t.Errorf("the watcher of %s got %v, %v", key, ev, resp.Err())
			}
		})
	}
	wg.Wait()
	return h.total(passesTotal) - passes, h.calls.Load() - calls, h.total(scansTotal) - scans
}

// TestResumingWatchersShareReads: watchers that resume together on a node that lacks some ranges share a few passes.
// A pass makes one call per node, and looks up the few keys that have changed without a scan.
func TestResumingWatchersShareReads(t *testing.T) {
	seeds(t, func(t *testing.T, seed uint64) {
		const watchers, keysPerRange = 200, 25
		h := newHerd(t, seed)
		client := h.Client(watchingNode, nil)
		defer client.Close()
		key := func(i int) string { return fmt.Sprintf("%s/%03d", Key(i/keysPerRange), i) }
		put := func(value string, keys ...string) int64 {
			var ops []clientv3.Op
			for _, k := range keys {
				ops = append(ops, clientv3.OpPut(k, value))
			}
			resp, err := client.Txn(context.Background()).Then(ops...).Commit()
			h.must(err)
			return resp.Header.Revision
		}
		putAll := func(value string) (last int64) {
			for i := 0; i < watchers; i += keysPerRange {
				var keys []string
				for j := range keysPerRange {
					keys = append(keys, key(i+j))
				}
				last = put(value, keys...)
			}
			return last
		}
		from := putAll("old") + 1
		for range 20 {
			put("v", "~outside")
		}
		put("new", key(0))
		time.Sleep(time.Second)
		passes, calls, scans := h.resume(watchers, func(i int) (string, []clientv3.OpOption) {
			return keysStart, []clientv3.OpOption{clientv3.WithRange(keysEnd), clientv3.WithRev(from + int64(i%20))}
		})
		t.Logf("prefix: %d passes, %d calls, %d scans", passes, calls, scans)
		if calls == 0 || passes > 6 || calls > 4*passes || scans > 0 {
			t.Error("watchers of a prefix do not share reads, or pay for ranges that have not changed")
		}

		from = put("old", key(0)) + 1
		putAll("new")
		time.Sleep(time.Second)
		passes, calls, scans = h.resume(watchers, func(i int) (string, []clientv3.OpOption) {
			return key(i), []clientv3.OpOption{clientv3.WithRev(from)}
		})
		t.Logf("single keys: %d passes, %d calls, %d scans", passes, calls, scans)
		if ranges := int64(watchers / keysPerRange); passes > 3*ranges || calls > passes || scans > 0 {
			t.Error("watchers of single keys do not share reads")
		}
	})
}
