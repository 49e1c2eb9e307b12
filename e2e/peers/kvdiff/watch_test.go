package kvdiff

import (
	"bytes"
	"flag"
	"fmt"
	"slices"
	"testing"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/mvccpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"go.etcd.io/etcd/server/v3/etcdserver/api/v3rpc"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"

	"github.com/pontoon-kv/pontoon/e2e/peers/embedded"
	"github.com/pontoon-kv/pontoon/internal/testing/longtest"
)

var (
	watchSeedsFlag = flag.Int("kvdiff.watch.seeds", 3, "how many runs with watches, each with the next seed")
	watchOpsFlag   = flag.Int("kvdiff.watch.ops", 1000, "number of requests in each")
)

// TestWatchesAsEtcd watches both sides in the same way while the requests of TestSameAsEtcd go to both. What watchers are
// told must be the same: events with every field, in the same order and in the same responses, headers, ids, refusals,
// cancellations and their reasons, and which requests are not answered.
//
// What etcd leaves to chance is not compared: into how many responses history is cut, and their headers; the revision
// in the header of a refusal or cancellation on a cluster, which may be an older one there, too; and whether a watcher
// that did not ask for previous versions gets one, which it does from etcd 3.7 if another watcher of the same event was
// served before.
//
//longtest:search -kvdiff.nodes=5
func TestWatchesAsEtcd(t *testing.T) {
	t.Parallel()
	first := *seedFlag
	if first == 0 {
		first = longtest.NextSeed(t)
	}
	t.Logf("-kvdiff.seed=%d", first)
	for k := range runs(*watchSeedsFlag) {
		seed := first + uint64(k)
		t.Run(fmt.Sprintf("seed=%d", seed), func(t *testing.T) {
			t.Parallel()
			w := &watchRun{run: newRun(t, seed).start(), strict: seed%2 == 0}
			w.do(*watchOpsFlag)
		})
	}
}

// watchRun is one sequence of requests with watches beside it.
type watchRun struct {
	*run
	strict bool // everybody is waited for after each request
	all    *watchSide
	past   []*mvccpb.Event // everything that happened, as etcd tells
	taken  int             // responses to all in past

	streams []*watchPair
	young   time.Time // when a watcher was last created that etcd may not have synchronized yet

	first int64 // the revision of the empty store

	created, refused, compacts, events, cancels, answered, silent, fragments, reopened, lost int
}

// etcdSyncs is how long etcd may take to synchronize a watcher: it looks for those ten times a second.
const etcdSyncs = 300 * time.Millisecond

// watchPair is a stream to each side, used in the same way.
type watchPair struct {
	node       int
	by         caller
	etcd, ours *watchSide
	controls   int                // answers to requests so far
	watchers   map[int64]*watched // that the stream has, by id
	// named are the answers to requests that named a revision: their header may be behind if another node took the last write.
	named map[int]bool
}

// watched is one watcher.
type watched struct {
	req     *pb.WatchCreateRequest
	from    int64 // the first revision of interest
	dead    bool  // canceled by compaction
	want    int   // events that are due
	before  int   // events that it got from history
	created int64 // the revision at its creation
	seen    [2]int
}

func (w *watchRun) do(ops int) {
	w.gen.Calm, w.gen.Revision = w.seed%4 < 2, max(w.gen.Revision, 1)
	w.first = w.gen.Revision
	w.all = openWatch(w.t, w.etcd)
	w.all.reqs <- createRequest(&pb.WatchCreateRequest{Key: []byte{0}, RangeEnd: []byte{0}})
	w.all.await(w.t, "created", func() bool { return len(w.all.controls) == 1 })
	for range 4 {
		w.open()
	}
	for i := range ops {
		switch {
		case w.gen.One(4):
			w.sync()
			w.control()
			w.sync()
		case w.gen.One(400):
			w.bulky(i)
		default:
			w.request(i)
			if w.strict || w.gen.One(12) {
				w.sync()
			}
		}
	}
	w.sync()
	for _, p := range w.streams {
		w.close(p)
	}
	w.t.Logf("seed %d: %d nodes, %d ranges, strict %v: revision %d, %d watchers, %d refused, %d compacted, %d events, %d canceled, "+
		"progress told %d times and not told %d times, %d fragments, %d streams reopened", w.seed, len(w.nodes), len(w.splits)+1, w.strict,
		w.gen.Revision, w.created, w.refused, w.compacts, w.events, w.cancels, w.answered, w.silent, w.fragments, w.reopened)
	if ops >= 1000 && (w.created < ops/20 || w.refused == 0 || w.events < ops/2 || w.answered == 0 || w.silent == 0) {
		w.t.Errorf("seed %d: the watches have become too tame or too wild to prove anything", w.seed)
	}
}

// lasting leaves out the events of a revision that others of the same revision have replaced. A compaction at that revision
// removes them.
func lasting(events []*mvccpb.Event, revision int64) (out []*mvccpb.Event) {
	last := map[string]*mvccpb.Event{}
	for _, ev := range events {
		if ev.Kv.ModRevision == revision {
			last[string(ev.Kv.Key)] = ev
		}
	}
	for _, ev := range events {
		if ev.Kv.ModRevision != revision || last[string(ev.Kv.Key)] == ev {
			out = append(out, ev)
		}
	}
	return out
}

// request sends one that is likely to change something.
func (w *watchRun) request(i int) {
	if w.users != nil {
		w.requestByUser(i)
		return
	}
	req := w.run.request()
	for range 4 {
		switch req.(type) {
		case *pb.RangeRequest, embedded.Stream, *pb.LeaseTimeToLiveRequest, *pb.LeaseLeasesRequest, *pb.LeaseKeepAliveRequest:
			req = w.run.request()
			continue
		}
		break
	}
	if _, compacts := req.(*pb.CompactionRequest); compacts {
		w.sync()
		w.settle()
	}
	w.step(i, req)
}

// bulky changes several large keys in one revision, whose previous versions do not fit into one response.
func (w *watchRun) bulky(i int) {
	if w.users != nil {
		w.users.as("root")
	}
	keys := [][]byte{[]byte("a"), []byte("ab"), []byte("b"), []byte("bb")}
	for _, key := range keys {
		w.step(i, &pb.PutRequest{Key: key, Value: bytes.Repeat([]byte{byte(i)}, 1<<20-w.gen.IntN(300<<10))})
		w.sync() // or else some fall behind
	}
	w.step(i, &pb.DeleteRangeRequest{Key: []byte("a"), RangeEnd: []byte("c")})
	w.sync()
}

// settle gives etcd the time to synchronize all watchers.
func (w *watchRun) settle() { time.Sleep(etcdSyncs - time.Since(w.young)) }

func (w *watchRun) open() {
	p := &watchPair{node: w.gen.IntN(len(w.nodes)), watchers: map[int64]*watched{}, named: map[int]bool{}}
	switch {
	case w.tenant != nil:
		p.etcd, p.ours = openWatch(w.t, &watchOver{client: w.tenant.etcd}), openWatch(w.t, &watchOver{client: w.tenant.nodes[p.node]})
	case w.users != nil:
		w.openByUser(p)
	case w.previous != nil:
		p.etcd, p.ours = openWatch(w.t, &watchOver{client: w.previous}), openWatch(w.t, w.nodes[p.node])
	default:
		p.etcd, p.ours = openWatch(w.t, w.etcd), openWatch(w.t, w.nodes[p.node])
	}
	p.ours.follows = true
	w.streams = append(w.streams, p)
}

// control does something to a stream.
func (w *watchRun) control() {
	p := w.streams[w.gen.IntN(len(w.streams))]
	switch n := w.gen.IntN(100); {
	case n < 60 && len(p.watchers) < 40:
		w.create(p)
	case n < 75:
		w.cancel(p)
	case n < 97:
		w.progress(p)
	default:
		w.close(p)
		w.streams = slices.DeleteFunc(w.streams, func(o *watchPair) bool { return o == p })
		w.open()
		w.reopened++
	}
}

func (p *watchPair) send(r *pb.WatchRequest) {
	p.etcd.reqs <- proto.CloneOf(r)
	p.ours.reqs <- r
}

// awaitControls waits for answers to requests, and compares all of them.
func (w *watchRun) awaitControls(p *watchPair, n int) (last *pb.WatchResponse) {
	w.t.Helper()
	p.controls += n
	for _, s := range []*watchSide{p.etcd, p.ours} {
		s.await(w.t, w.what(p, s), func() bool { return len(s.controls) >= p.controls })
	}
	return w.compareControls(p, false)
}

// compareControls compares the answers so far, of which there may be no more than are due if that is all. It returns the
// last one that is.
func (w *watchRun) compareControls(p *watchPair, all bool) (last *pb.WatchResponse) {
	w.t.Helper()
	etcd, ours := p.etcd.controlled(), p.ours.controlled()
	if !all {
		etcd, ours = etcd[:p.controls], ours[:p.controls]
	}
	for i := range max(len(etcd), len(ours)) {
		if i >= p.controls || i >= len(etcd) || i >= len(ours) {
			watchers := ""
			for id, x := range p.watchers {
				watchers += fmt.Sprintf("\n%d: %v", id, x)
			}
			w.t.Fatalf("seed %d: %d answers from etcd, %d from Pontoon, %d are due:\n%v\n%v\nat revision %d, watchers:%s", w.seed, len(etcd), len(ours),
				p.controls, etcd[max(0, len(etcd)-3):], ours[max(0, len(ours)-3):], w.gen.Revision, watchers)
		}
		if a, b := etcd[i], ours[i]; !proto.Equal(a, b) && !(len(w.nodes) > 1 && (a.Canceled || p.named[i]) && older(a, b)) {
			w.t.Fatalf("seed %d: node %d: answer %d:\n== etcd:\n%v\n== Pontoon:\n%v", w.seed, p.node+1, i, a, b)
		}
		last = etcd[i]
	}
	return last
}

// older reports whether two responses differ only in the header's revision, the second's being less.
func older(a, b *pb.WatchResponse) bool {
	if b.Header.Revision >= a.Header.Revision || b.Header.Revision == 0 {
		return false
	}
	b = proto.CloneOf(b)
	b.Header.Revision = a.Header.Revision
	return proto.Equal(a, b)
}

func createRequest(r *pb.WatchCreateRequest) *pb.WatchRequest {
	return &pb.WatchRequest{RequestUnion: &pb.WatchRequest_CreateRequest{CreateRequest: r}}
}

func progressRequest() *pb.WatchRequest {
	return &pb.WatchRequest{RequestUnion: &pb.WatchRequest_ProgressRequest{ProgressRequest: &pb.WatchProgressRequest{}}}
}

func (w *watchRun) create(p *watchPair) {
	req := w.gen.Watch()
	if w.users != nil {
		w.users.by = p.by
		w.users.emptySpans(req)
	}
	if req.StartRevision > 0 {
		p.named[p.controls] = true
		// At the floor itself there are no previous versions. A tenant's watch waits for the floor by itself.
		if req.StartRevision <= w.compacted && w.tenant == nil {
			w.awaitCompacted(p.node)
		}
	}
	p.send(createRequest(proto.CloneOf(req)))
	answer := w.awaitControls(p, 1)
	if answer.Canceled {
		w.refused++
		return
	}
	w.created++
	if answer.Header.Revision != w.gen.Revision {
		w.t.Fatalf("seed %d: created at %d, not %d", w.seed, answer.Header.Revision, w.gen.Revision)
	}
	x := &watched{req: req, from: req.StartRevision, created: w.gen.Revision}
	if x.from == 0 {
		x.from = w.gen.Revision + 1
	}
	p.watchers[answer.WatchId] = x
	if x.from > w.gen.Revision {
		return
	}
	w.young = time.Now()
	if x.from < w.compacted {
		w.compacts++
		x.dead = true
		w.awaitControls(p, 1)
		return
	}
	past := w.past
	if x.from == w.compacted {
		past = lasting(past, x.from)
	}
	x.expect(past)
	x.before = x.want
}

// awaitCompacted waits until a node has heard of the last compaction. Until then it gives watchers the history that it has,
// as a member of etcd does that is behind.
func (w *watchRun) awaitCompacted(node int) {
	w.t.Helper()
	old := &pb.RangeRequest{Key: []byte("k"), Revision: w.compacted - 1, Serializable: true}
	for began := time.Now(); old.Revision > 0; time.Sleep(time.Millisecond) {
		_, err := embedded.Do(w.asRoot(), w.nodes[node], old)
		if status.Convert(err).Message() == status.Convert(rpctypes.ErrGRPCCompacted).Message() {
			return
		}
		if time.Since(began) > 10*time.Second {
			w.t.Fatalf("seed %d: node %d has not heard of the compaction at %d: %v", w.seed, node+1, w.compacted, err)
		}
	}
}

// expect counts events that are due.
func (x *watched) expect(events []*mvccpb.Event) {
	for _, ev := range events {
		if x.wants(ev) {
			x.want++
		}
	}
}

func (x *watched) wants(ev *mvccpb.Event) bool {
	key, end := x.req.Key, x.req.RangeEnd
	if len(key) == 0 {
		key = []byte{0}
	}
	in := bytes.Equal(ev.Kv.Key, key)
	if len(end) > 0 {
		in = bytes.Compare(ev.Kv.Key, key) >= 0 && (bytes.Equal(end, []byte{0}) || bytes.Compare(ev.Kv.Key, end) < 0)
	}
	unwanted := pb.WatchCreateRequest_NOPUT
	if ev.Type == mvccpb.Event_DELETE {
		unwanted = pb.WatchCreateRequest_NODELETE
	}
	return in && !x.dead && ev.Kv.ModRevision >= x.from && !slices.Contains(x.req.Filters, unwanted)
}

// cancel cancels a watcher, or one that there is not.
func (w *watchRun) cancel(p *watchPair) {
	id := int64(w.gen.IntN(40))
	for k := range p.watchers {
		if !w.gen.One(8) {
			id = k
		}
		break
	}
	_, known := p.watchers[id]
	delete(p.watchers, id)
	p.send(&pb.WatchRequest{RequestUnion: &pb.WatchRequest_CancelRequest{CancelRequest: &pb.WatchCancelRequest{WatchId: id}}})
	if known {
		w.cancels++
		w.awaitControls(p, 1)
	}
}

// progress asks for it. Whether there is an answer depends on all of the stream's watchers.
func (w *watchRun) progress(p *watchPair) {
	w.settle()
	p.send(progressRequest())
	answered := len(p.watchers) > 0
	for _, x := range p.watchers {
		answered = answered && !x.dead && x.req.StartRevision <= w.gen.Revision
	}
	if !answered {
		w.silent++                // what comes nevertheless is found with the next answer
		time.Sleep(etcdSyncs / 3) // after the next write there may be an answer: who is slow would give it
		return
	}
	w.answered++
	for again := 0; again < 3 && !p.etcd.hears(p.controls+1, 10*etcdSyncs); again++ {
		p.etcd.reqs <- progressRequest() // it has taken longer to synchronize a watcher, and dropped the request
	}
	last := w.awaitControls(p, 1)
	if last.Header.Revision != w.gen.Revision || last.WatchId != -1 {
		w.t.Fatalf("seed %d: progress %v instead of %d", w.seed, last, w.gen.Revision)
	}
}

func (w *watchRun) close(p *watchPair) {
	w.sync()
	p.etcd.cancel()
	p.ours.cancel()
	// Over a socket, a client gets its own error for a cancellation, and not the server's.
	onlyEtcdOverSocket := w.previous != nil && w.users == nil
	if a, b := <-p.etcd.ended, <-p.ours.ended; !onlyEtcdOverSocket && !embedded.SameError(a, b) {
		w.t.Fatalf("seed %d: a stream ends with %v from etcd and with %v from Pontoon", w.seed, a, b)
	}
	w.compareControls(p, true)
}

// sync waits until every watcher has been told everything, and compares.
func (w *watchRun) sync() {
	w.t.Helper()
	w.all.await(w.t, "everything", func() bool {
		n := len(w.all.events[0])
		return w.gen.Revision <= w.first || n > 0 && newest(w.all.events[0][n-1]) == w.gen.Revision
	})
	responses := w.all.since(0, w.taken)
	w.taken += len(responses)
	fresh := flatten(responses)
	w.past = append(w.past, fresh...)
	for _, p := range w.streams {
		for id, x := range p.watchers {
			x.expect(fresh)
			w.compareEvents(p, id, x)
			p.ours.checkFollowed(w.t, id, x.req)
		}
		w.compareControls(p, true)
	}
}

func (w *watchRun) compareEvents(p *watchPair, id int64, x *watched) {
	w.t.Helper()
	var got [2][]*pb.WatchResponse
	for k, s := range []*watchSide{p.etcd, p.ours} {
		s.await(w.t, w.what(p, s)+", "+format(x.req), func() bool { return s.counts[id] >= x.want })
		got[k] = s.since(id, x.seen[k])
		x.seen[k] += len(got[k])
	}
	if !x.req.PrevKv {
		got[0] = withoutPrevious(got[0])
	}
	history := x.before > 0
	for k, list := range got {
		for i, r := range list {
			last := newest(r)
			if r.Header.Revision < last || r.Header.Revision > w.gen.Revision {
				w.t.Errorf("seed %d: header %d with an event of %d at %d", w.seed, r.Header.Revision, last, w.gen.Revision)
			}
			if i > 0 && !list[i-1].Fragment && newest(list[i-1]) == r.Events[0].Kv.ModRevision {
				w.t.Errorf("seed %d: revision %d is cut", w.seed, last)
			}
			first := r.Events[0].Kv.ModRevision
			if k == 1 && last > x.created && (first != last || r.Header.Revision != last) {
				w.t.Errorf("seed %d: a live response has revisions %d to %d, and the header %d", w.seed, first, last, r.Header.Revision)
			}
			if r.Fragment && k == 1 {
				w.fragments++
			}
		}
	}
	etcd, ours := flatten(got[0]), flatten(got[1])
	x.before = max(0, x.before-len(ours))
	w.events += len(ours)
	same := slices.EqualFunc(etcd, ours, func(a, b *mvccpb.Event) bool { return proto.Equal(a, b) })
	// etcd merges new revisions too, until it has synchronized a watcher that starts in the past.
	startsLive := x.from > x.created
	if startsLive || w.strict && !history {
		same = same && w.same(x, got)
	}
	if n := p.ours.count(id); !same || n != x.want {
		w.differ(p, x, got, n)
	}
}

// same compares responses one by one. Fragments of what etcd may have added to are taken together.
func (w *watchRun) same(x *watched, got [2][]*pb.WatchResponse) bool {
	if !x.req.PrevKv {
		got[0], got[1] = joined(got[0]), joined(got[1])
	}
	return slices.EqualFunc(got[0], got[1], func(a, b *pb.WatchResponse) bool { return proto.Equal(a, b) })
}

func (w *watchRun) what(p *watchPair, s *watchSide) string {
	if s == p.etcd {
		return fmt.Sprintf("seed %d: etcd", w.seed)
	}
	return fmt.Sprintf("seed %d: node %d", w.seed, p.node+1)
}

func (w *watchRun) differ(p *watchPair, x *watched, got [2][]*pb.WatchResponse, n int) {
	w.t.Helper()
	show := func(list []*pb.WatchResponse) (s string) {
		for _, r := range list {
			s += format(r) + "\n--\n"
		}
		return s
	}
	w.t.Fatalf("seed %d, split at %q, strict %v, revision %d, compacted %d: node %d tells a watcher something else (%d events of %d):\n%v\n==== etcd:\n%s==== Pontoon:\n%s",
		w.seed, w.splits, w.strict, w.gen.Revision, w.compacted, p.node+1, n, x.want, format(x.req), show(got[0]), show(got[1]))
}

// TestWatchProgressAsEtcd compares the notifications that come by themselves while nothing happens, and after something
// did: to whom they come, and how they look. How many there are is a matter of time.
func TestWatchProgressAsEtcd(t *testing.T) {
	const interval = 150 * time.Millisecond
	old := 10 * time.Minute
	v3rpc.SetProgressReportInterval(interval)
	defer v3rpc.SetProgressReportInterval(old)
	etcd := embedded.Start(t, 128)
	nodes := startCluster(t, clusterOptions{nodes: 1, splits: [][]byte{[]byte("b")}, maxTxnOps: 128, progress: interval})
	sides := []*watchSide{openWatch(t, etcd), openWatch(t, nodes[0])}
	put := func(key string) (rev int64) {
		for _, kv := range []pb.KVServer{etcd, nodes[0]} {
			resp, err := kv.Put(t.Context(), &pb.PutRequest{Key: []byte(key), Value: []byte("v")})
			if err != nil {
				t.Fatal(err)
			}
			rev = resp.Header.Revision
		}
		return rev
	}
	put("a")
	rev := put("c")
	for _, s := range sides {
		for i, r := range []*pb.WatchCreateRequest{
			{Key: []byte("a"), ProgressNotify: true}, {Key: []byte("a")},
			{Key: []byte("a"), RangeEnd: []byte("z"), ProgressNotify: true, StartRevision: 1},
			{Key: []byte("a"), RangeEnd: []byte("z"), ProgressNotify: true, StartRevision: rev + 100},
			{Key: []byte{0}, RangeEnd: []byte{0}, ProgressNotify: true, Filters: []pb.WatchCreateRequest_FilterType{pb.WatchCreateRequest_NOPUT}},
		} {
			s.reqs <- createRequest(r)
			s.await(t, "created", func() bool { return len(s.controls) > i })
		}
	}
	check := func() {
		for k, s := range sides {
			n := len(s.controlled())
			time.Sleep(4*interval + etcdSyncs)
			told := map[int64]int{}
			for _, r := range s.controlled()[n:] {
				told[r.WatchId]++
				if !proto.Equal(r, &pb.WatchResponse{Header: &pb.ResponseHeader{Revision: rev}, WatchId: r.WatchId}) {
					t.Errorf("side %d: %v at %d", k, r, rev)
				}
			}
			if len(told) != 3 || told[0] == 0 || told[2] == 0 || told[4] == 0 {
				t.Errorf("side %d: notifications by watcher: %v", k, told)
			}
		}
	}
	check()
	rev = put("b")
	for _, s := range sides {
		s.await(t, "events", func() bool { return s.counts[2] == 3 })
	}
	time.Sleep(2 * interval)
	check()
	for _, s := range sides {
		s.cancel()
		<-s.ended
	}
}
