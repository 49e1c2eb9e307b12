package main

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"hash/crc32"
	"math"
	"math/rand/v2"
	"os"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/pontoon-kv/pontoon/internal/clock"
	"go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/mvccpb"
	clientv3 "go.etcd.io/etcd/client/v3"
	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials/insecure"
)

const (
	churnNodes      = 5
	churnPrefix     = "/churn/"
	churnKeys       = 400
	churnRanges     = 4
	churnValueBytes = 6 << 10
	churnWriters    = 2
	churnWriteGap   = 400 * time.Millisecond // on average, between the writes of all writers together
	churnCompactGap = 5 * time.Second
	churnCycle      = 150 * time.Second // shorter unless it divides a quarter of the run
	churnTimeout    = time.Minute       // of a request, or of the last catch-up
	promptDelayMax  = 10 * time.Second  // of a watcher that keeps up
	watchWindow     = 64 << 10          // the least that gRPC allows
)

// churnFlags keep memtables and caches small, so that they are full after the first quarter of a run. The watch buffers
// hold a short pause, but a long one must continue from compacted history.
var churnFlags = []string{
	"--engine-memtable-bytes", "2MiB", "--engine-cache-bytes", "8MiB", "--watch-buffer-bytes", "8MiB", "--enable-pprof",
}

// pauseShares are the pauses as parts of a cycle: 15 s to 2 min. Nodes hold history for five minutes.
var pauseShares = []float64{0.1, 0.2, 0.4, 0.6, 0.8}

// slowShare is the part of a cycle in which slow watchers fall behind.
const slowShare = 0.8

// churn is a cluster in which a constant set of keys is overwritten and deleted, and compacted at the head.
type churn struct {
	*cluster
	began  time.Time
	cycle  time.Duration
	checks tally

	mu      sync.Mutex
	written []change // guarded by mu
	head    int64    // guarded by mu: the newest revision in written
}

// soakWatchers has three prev_kv watchers on each node. One keeps up. In each cycle, one reads at half the rate of the
// writes, and one pauses. Both then catch up, so all quarters of a run hold equally much history.
//
// The nodes have room, so no request may fail, and each watcher must get exactly the acknowledged writes. Resources must
// stay as flat as in soakAging.
func soakWatchers(o *options) []*figure {
	quarter := o.duration(time.Hour) / 4
	cycles := 4 * int(math.Ceil(float64(quarter)/float64(churnCycle)))
	splits := evenSplits(churnKeys, churnRanges, churnKey)
	flags := append([]string{"--replicas", fmt.Sprint(scaleReplicas), "--initial-splits", splits}, churnFlags...)
	c := &churn{cluster: must(o.launch("watchers", "pontoon", churnNodes, flags))}
	defer c.Stop()
	c.began = time.Now()
	c.cycle = 4 * quarter / time.Duration(cycles)

	hurry, endDelays := context.WithCancel(context.Background())
	defer endDelays()
	var prompt, lagging []*pacedWatcher
	for node := range c.Nodes {
		prompt = append(prompt, c.watch(hurry, "prompt", node, func(int) time.Duration { return 0 }))
		lagging = append(lagging, c.watch(hurry, "slow", node, c.slowDelay), c.watch(hurry, "pausing", node, c.pauseDelay(node)))
	}
	stopLoad := c.startLoad()

	var use trends
	for i := range cycles {
		end := c.began.Add(time.Duration(i+1) * c.cycle)
		for left := samplesPerCycle; left > 0; left-- {
			time.Sleep(time.Until(end) / time.Duration(left))
			use.addNodes("watched nodes", c.Nodes)
			c.checks.add("checks that prompt watchers keep up", awaitWatchers(prompt, c.newest(), promptDelayMax))
		}
		fmt.Fprintf(os.Stderr, "%s cycle %d of %d: %v\n", time.Now().Format(time.TimeOnly), i+1, cycles, &use)
		o.saveState(fmt.Sprint("watchers-", i+1), c.Nodes)
	}
	stopLoad()
	endDelays()
	for _, w := range slices.Concat(prompt, lagging) {
		c.checks.add("watchers that equal the writes and a list", c.finish(w))
	}
	return slices.Concat(use.figures(), c.checks.figures, c.pressure())
}

func churnKey(i int) string { return fmt.Sprintf("%s%04d", churnPrefix, i) }

// startLoad starts the writers and the compactor. Stopping lets their requests finish, so that every outcome is known.
func (c *churn) startLoad() (stop func()) {
	running, cancel := context.WithCancel(context.Background())
	var wg sync.WaitGroup
	repeat := func(kind string, gap time.Duration, request func(context.Context, *clientv3.Client) error) {
		wg.Go(func() {
			// A request's latency must not lower the rate, or slow watchers would keep up on a busy machine.
			for due := time.Now().Add(gap); clock.Sleep(running, time.Until(due)); {
				due = time.Now().Add(gap)
				ctx, cancel := context.WithTimeout(context.Background(), churnTimeout)
				c.checks.add(kind, request(ctx, c.client(rand.IntN(churnNodes))))
				cancel()
			}
		})
	}
	for range churnWriters {
		repeat("writes", churnWriters*churnWriteGap, c.write)
	}
	repeat("compactions at the head", churnCompactGap, c.compact)
	return func() { cancel(); wg.Wait() }
}

// write changes one key, or four keys of each range in a Txn.
func (c *churn) write(ctx context.Context, cl *clientv3.Client) error {
	if rand.IntN(2) == 0 {
		return c.put(ctx, cl)
	}
	const parts, deleteOneIn = 4 * churnRanges, 8
	const keysPerPart = churnKeys / parts
	var ops []clientv3.Op
	for part := range parts {
		key := churnKey(part*keysPerPart + rand.IntN(keysPerPart))
		if rand.IntN(deleteOneIn) == 0 {
			ops = append(ops, clientv3.OpDelete(key))
		} else {
			ops = append(ops, clientv3.OpPut(key, value(churnValueBytes)))
		}
	}
	resp, err := cl.Txn(ctx).Then(ops...).Commit()
	if err != nil {
		return err
	}
	for i, op := range ops {
		hasEvent := op.IsPut() || resp.Responses[i].GetResponseDeleteRange().GetDeleted() > 0
		if hasEvent {
			c.record(resp.Header.Revision, op)
		}
	}
	return nil
}

func (c *churn) put(ctx context.Context, cl *clientv3.Client) error {
	op := clientv3.OpPut(churnKey(rand.IntN(churnKeys)), value(churnValueBytes))
	resp, err := cl.Do(ctx, op)
	if err == nil {
		c.record(resp.Put().Header.Revision, op)
	}
	return err
}

// compact writes first, so that it never repeats a revision, which would be an error.
func (c *churn) compact(ctx context.Context, cl *clientv3.Client) error {
	if err := c.put(ctx, cl); err != nil {
		return fmt.Errorf("failed to write: %w", err)
	}
	return failure(cl.Compact(ctx, c.newest()))
}

func (c *churn) record(revision int64, op clientv3.Op) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.written = append(c.written, change{revision, string(op.KeyBytes()), op.IsDelete(), crc32.ChecksumIEEE(op.ValueBytes())})
	c.head = max(c.head, revision)
}

func (c *churn) newest() int64 {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.head
}

// untilShare returns the time until a part of the current cycle has passed. It is negative afterwards.
func (c *churn) untilShare(share float64) time.Duration {
	return time.Duration(share*float64(c.cycle)) - time.Since(c.began)%c.cycle
}

// slowDelay takes twice as long over some revisions as the writers did.
func (c *churn) slowDelay(revisions int) time.Duration {
	return min(2*churnWriteGap*time.Duration(revisions), c.untilShare(slowShare))
}

// pauseDelay pauses at the start of each cycle. The nodes take turns with the lengths.
func (c *churn) pauseDelay(node int) func(int) time.Duration {
	return func(int) time.Duration {
		cycle := int(time.Since(c.began) / c.cycle)
		return c.untilShare(pauseShares[(node+cycle)%len(pauseShares)])
	}
}

// pacedWatcher reads a raw stream with fixed windows on its own connection. Unlike clientv3, which buffers without limit
// and resumes silently, it pushes back on its node, and sees every error.
type pacedWatcher struct {
	name    string
	stop    func()
	reached atomic.Int64  // the last revision that it has checked
	ended   chan struct{} // closed once it no longer changes seen
	seen    mirror
}

// watch starts a watcher. Until hurry ends, it waits after each response for the delay of that many revisions.
func (c *churn) watch(hurry context.Context, kind string, node int, delay func(revisions int) time.Duration) *pacedWatcher {
	w := &pacedWatcher{
		name:  fmt.Sprintf("the %s watcher of %s", kind, c.Nodes[node].Name),
		ended: make(chan struct{}),
		seen:  mirror{keys: map[string]*mvccpb.KeyValue{}},
	}
	conn := must(grpc.NewClient(strings.TrimPrefix(c.Nodes[node].Client, "http://"),
		grpc.WithTransportCredentials(insecure.NewCredentials()),
		grpc.WithStaticStreamWindowSize(watchWindow), grpc.WithStaticConnWindowSize(watchWindow),
		grpc.WithDefaultCallOptions(grpc.MaxCallRecvMsgSize(math.MaxInt32))))
	ctx, cancel := context.WithCancel(context.Background())
	w.stop = func() {
		cancel()
		<-w.ended
		_ = conn.Close()
	}
	stream := must(etcdserverpb.NewWatchClient(conn).Watch(ctx))
	create := &etcdserverpb.WatchCreateRequest{
		Key: []byte(churnPrefix), RangeEnd: []byte(clientv3.GetPrefixRangeEnd(churnPrefix)), PrevKv: true,
	}
	check(stream.Send(&etcdserverpb.WatchRequest{RequestUnion: &etcdserverpb.WatchRequest_CreateRequest{CreateRequest: create}}))
	if resp := must(stream.Recv()); !resp.Created || resp.Canceled {
		abort(fmt.Errorf("failed to create %s: %v", w.name, resp))
	}
	go func() {
		defer close(w.ended)
		err := w.read(hurry, stream, delay)
		if errors.Is(err, errStreamEnded) && ctx.Err() != nil {
			err = nil
		} else {
			err = fmt.Errorf("%s, after revision %d: %w", w.name, w.reached.Load(), err)
		}
		c.checks.add("watches without an error", err)
	}()
	return w
}

var errStreamEnded = errors.New("the stream ended")

// read checks responses until one is wrong, or the stream ends.
func (w *pacedWatcher) read(hurry context.Context, stream etcdserverpb.Watch_WatchClient, delay func(int) time.Duration) error {
	for {
		resp, err := stream.Recv()
		if err != nil {
			return fmt.Errorf("%w: %w", errStreamEnded, err)
		}
		before := w.seen.revision
		if err := w.seen.apply(resp); err != nil {
			return err
		}
		w.reached.Store(w.seen.revision)
		clock.Sleep(hurry, delay(int(w.seen.revision-before)))
	}
}

// awaitWatchers waits until the watchers have reached a revision.
func awaitWatchers(watchers []*pacedWatcher, revision int64, timeout time.Duration) error {
	deadline := time.Now().Add(timeout)
	for _, w := range watchers {
		if !await(time.Until(deadline), func() bool { return w.reached.Load() >= revision }) {
			return fmt.Errorf("%s is at revision %d after %v, expected %d", w.name, w.reached.Load(), timeout, revision)
		}
	}
	return nil
}

// finish lets a watcher catch up after the load has stopped, ends it, and compares what it has seen.
func (c *churn) finish(w *pacedWatcher) error {
	err := awaitWatchers([]*pacedWatcher{w}, c.newest(), churnTimeout)
	w.stop()
	if err != nil {
		return err
	}
	ctx, cancel := context.WithTimeout(context.Background(), churnTimeout)
	defer cancel()
	list, err := c.client(0).Get(ctx, churnPrefix, clientv3.WithPrefix())
	if err != nil {
		return fmt.Errorf("failed to list: %w", err)
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	if err := w.seen.compare(c.written, list.Kvs); err != nil {
		return fmt.Errorf("%s: %w", w.name, err)
	}
	return nil
}

// pressure shows that watchers fell behind their buffers while history was collected. Otherwise, the run proves little.
func (c *churn) pressure() (figures []*figure) {
	scraped := fetchAll(c.Nodes, "/metrics", waitMax)
	for _, counter := range []struct{ name, metric string }{
		{"evictions of watchers' buffers", "pontoon_watch_evictions_total"},
		{"reads of history for watchers", "pontoon_watch_catch_up_windows_total"},
		{"collected versions", "pontoon_gc_versions_total"},
	} {
		count := sumOf(scraped, counter.metric)
		f := &figure{Name: counter.name, A: []float64{count}}
		if count == 0 {
			f.Invalid = "there were none; use a longer -time"
		}
		figures = append(figures, f)
	}
	return figures
}

// change is what a write did to one key.
type change struct {
	revision int64
	key      string
	deleted  bool
	checksum uint32 // of the value
}

// mirror is what a watcher knows about a prefix that was empty at first.
type mirror struct {
	revision int64
	keys     map[string]*mvccpb.KeyValue
	changes  []change
}

// apply checks that a response continues the earlier ones with whole revisions, and has the right previous versions.
func (m *mirror) apply(resp *etcdserverpb.WatchResponse) error {
	if resp.Canceled {
		return fmt.Errorf("it was canceled with the compaction revision %d and the reason %q", resp.CompactRevision, resp.CancelReason)
	}
	complete := m.revision
	for _, e := range resp.Events {
		key, revision := string(e.Kv.Key), e.Kv.ModRevision
		if revision <= complete || revision < m.revision {
			return fmt.Errorf("the event of %s at revision %d follows revision %d", key, revision, m.revision)
		}
		if !sameVersion(e.PrevKv, m.keys[key]) {
			return fmt.Errorf("the event of %s at revision %d has a wrong prev_kv: its revision is %d, and the last event's %d",
				key, revision, e.PrevKv.GetModRevision(), m.keys[key].GetModRevision())
		}
		deleted := e.Type == clientv3.EventTypeDelete
		if deleted {
			delete(m.keys, key)
		} else {
			m.keys[key] = e.Kv
		}
		m.revision = revision
		m.changes = append(m.changes, change{revision, key, deleted, crc32.ChecksumIEEE(e.Kv.Value)})
	}
	return nil
}

// compare checks that the events were exactly the writes, and have led to the list.
func (m *mirror) compare(written []change, list []*mvccpb.KeyValue) error {
	byRevision := func(a, b change) int { return cmp.Compare(a.revision, b.revision) }
	want := slices.SortedStableFunc(slices.Values(written), byRevision)
	for i := range min(len(m.changes), len(want)) {
		if m.changes[i] != want[i] {
			return fmt.Errorf("got the event %+v, expected %+v", m.changes[i], want[i])
		}
	}
	if len(m.changes) != len(want) {
		return fmt.Errorf("got %d events, expected %d", len(m.changes), len(want))
	}
	for _, kv := range list {
		if !sameVersion(m.keys[string(kv.Key)], kv) {
			return fmt.Errorf("the list has another version of %s", kv.Key)
		}
	}
	if len(m.keys) != len(list) {
		return fmt.Errorf("the events leave %d keys, and the list has %d", len(m.keys), len(list))
	}
	return nil
}

// sameVersion compares two versions of a key. nil stands for a key that does not exist.
func sameVersion(a, b *mvccpb.KeyValue) bool {
	if a == nil || b == nil {
		return a == b
	}
	samePlace := a.CreateRevision == b.CreateRevision && a.ModRevision == b.ModRevision && a.Version == b.Version
	return samePlace && bytes.Equal(a.Key, b.Key) && bytes.Equal(a.Value, b.Value)
}
