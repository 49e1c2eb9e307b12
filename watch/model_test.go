package watch

import (
	"cmp"
	"context"
	"flag"
	"fmt"
	"io"
	"math"
	"math/rand/v2"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/pontoon-kv/pontoon/internal/flow/budget"
	"github.com/pontoon-kv/pontoon/internal/flow/pace"
	"github.com/pontoon-kv/pontoon/internal/revision/deleting"
	"github.com/pontoon-kv/pontoon/internal/testing/halfway"
	"github.com/pontoon-kv/pontoon/internal/testing/longtest"
	"github.com/pontoon-kv/pontoon/internal/threshold"
	"github.com/pontoon-kv/pontoon/proto/ids"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/mvccpb"
	"google.golang.org/grpc"
)

var (
	seedFlag  = flag.Uint64("watch.seed", 0, "the seed of the model test to repeat")
	seedsFlag = flag.Int("watch.seeds", 3, "how many seeds the model test tries")
	loadFlag  = flag.Duration("watch.duration", 10*time.Second, "how long writers write, in virtual time")
)

// fakeStream is a Watch call in memory. Send blocks while the client does not read.
type fakeStream struct {
	grpc.ServerStream
	ctx    context.Context
	cancel context.CancelFunc
	reqs   chan *pb.WatchRequest
	resps  chan *pb.WatchResponse
	ended  chan error
}

func (s *fakeStream) Context() context.Context { return s.ctx }

func (s *fakeStream) Send(r *pb.WatchResponse) error {
	select {
	case s.resps <- r:
		return nil
	case <-s.ctx.Done():
		return s.ctx.Err()
	}
}

func (s *fakeStream) Recv() (*pb.WatchRequest, error) {
	select {
	case r, ok := <-s.reqs:
		if !ok {
			return nil, io.EOF
		}
		return r, nil
	case <-s.ctx.Done():
		return nil, s.ctx.Err()
	}
}

func openIdle() *fakeStream {
	return &fakeStream{reqs: make(chan *pb.WatchRequest, 16), ended: make(chan error, 1)}
}

func openStream(srv pb.WatchServer, buffer int) *fakeStream {
	return openStreamOf(context.Background(), srv, buffer)
}

func openStreamOf(client context.Context, srv pb.WatchServer, buffer int) *fakeStream {
	s := openIdle()
	s.resps = make(chan *pb.WatchResponse, buffer)
	s.ctx, s.cancel = context.WithCancel(client)
	go func() {
		s.ended <- srv.Watch(s)
		s.cancel() // as gRPC does
	}()
	return s
}

func (s *fakeStream) create(r *pb.WatchCreateRequest) {
	s.reqs <- &pb.WatchRequest{RequestUnion: &pb.WatchRequest_CreateRequest{CreateRequest: r}}
}

func (s *fakeStream) drop(id int64) {
	s.reqs <- &pb.WatchRequest{RequestUnion: &pb.WatchRequest_CancelRequest{
		CancelRequest: &pb.WatchCancelRequest{WatchId: id},
	}}
}

func (s *fakeStream) progress() {
	s.reqs <- &pb.WatchRequest{RequestUnion: &pb.WatchRequest_ProgressRequest{ProgressRequest: &pb.WatchProgressRequest{}}}
}

// logical is a watch as its user sees it: one unbroken sequence, although it may be resumed on other streams.
type logical struct {
	header ids.Revision // of the last complete response with events

	span     ids.Span
	flags    uint8
	lo       ids.Revision // revision of the first event that it should get; 0 until created
	asked    ids.Revision // the current revision when it was requested without start revision
	position ids.Revision // it got everything at or below this revision
	got      []*mvccpb.Event
	ends     []int // the indexes in got at which responses end
	resumes  int
	created  bool
	partial  bool
	floor    ids.Revision // compaction canceled it, with this revision
	history  bool         // it started below the current revision, or was resumed
	progress int
	finished bool
	openAt   ids.Revision // its position when it was last opened
	denied   denied
	faults   []string
}

func (l *logical) fault(format string, args ...any) {
	if len(l.faults) < 5 {
		l.faults = append(l.faults, fmt.Sprintf(format, args...))
	}
}

func (l *logical) request(id int64) *pb.WatchCreateRequest {
	r := &pb.WatchCreateRequest{
		WatchId: id, Key: ids.EtcdKey(l.span.Start), RangeEnd: ids.EtcdKey(l.span.End), StartRevision: int64(l.position) + 1,
		PrevKv: l.flags&prevKV != 0, ProgressNotify: l.flags&progressNotify != 0, Fragment: l.flags&fragment != 0,
	}
	if l.span.Single() {
		r.RangeEnd = nil
	}
	if string(l.span.End) == string(ids.UserSpace.End) {
		r.RangeEnd = []byte{0}
	}
	if l.position == 0 {
		r.StartRevision = int64(l.lo)
	}
	if l.flags&noPut != 0 {
		r.Filters = append(r.Filters, pb.WatchCreateRequest_NOPUT)
	}
	if l.flags&noDelete != 0 {
		r.Filters = append(r.Filters, pb.WatchCreateRequest_NODELETE)
	}
	return r
}

// take handles a response for one watch, as a client does.
func (l *logical) take(r *pb.WatchResponse) {
	rev := ids.Revision(r.Header.Revision)
	switch {
	case r.Created:
		l.created = true
		if l.lo == 0 {
			l.lo, l.position = rev+1, rev
			if rev < l.asked {
				l.fault("created at %d although %d was current before", rev, l.asked)
			}
		}
	case r.CompactRevision != 0:
		if r.Header.Revision != 0 || r.CancelReason != "" || !r.Canceled {
			l.fault("a compacted watch ended with %v", r)
		}
		l.floor = ids.Revision(r.CompactRevision)
	case r.Canceled:
		l.denied.refused(l, r)
	case len(r.Events) > 0:
		l.denied.check(l, ids.Revision(r.Events[0].Kv.ModRevision))
		for _, e := range r.Events {
			if e.Kv.ModRevision <= int64(max(l.position, l.header)) {
				l.fault("event %d at or below position %d or header %d", e.Kv.ModRevision, l.position, l.header)
			}
		}
		last := ids.Revision(r.Events[len(r.Events)-1].Kv.ModRevision)
		if rev < last {
			l.fault("header %d below event %d", rev, last)
		}
		l.got = append(l.got, r.Events...)
		l.partial = r.Fragment
		if r.Fragment && l.flags&fragment == 0 {
			l.fault("a fragment of revision %d, although it accepts none", last)
		}
		if !r.Fragment {
			l.ends = append(l.ends, len(l.got))
			l.position, l.header = last, rev
		}
	default:
		l.denied.check(l, rev)
		l.progress++
		if rev < l.position {
			l.fault("progress %d below position %d", rev, l.position)
		}
		l.position = rev
		l.ends = append(l.ends, -int(rev)) // a bookmark: compared with everything before it
	}
}

// client has some logical watches, on one stream after another.
type client struct {
	m       *model
	rng     *rand.Rand
	slow    bool
	watches []*logical
	opened  bool
	asked   []*logical // their requests were not answered yet, oldest first
	refused []*logical // they are requested again later
}

type model struct {
	t       testing.TB
	seed    uint64
	c       *fakeCluster
	hub     *Hub
	srv     pb.WatchServer
	clients []*client
	rights  *rights
	gentle  bool
	keys    int
	kept    ids.Revision // if set, compactions stop here
	wg      sync.WaitGroup
	stop    chan struct{}
}

func (m *model) key(rng *rand.Rand) string { return fmt.Sprintf("k%03d", rng.IntN(m.keys)) }

func (m *model) randomWatch(rng *rand.Rand) *logical {
	l := &logical{}
	a, b := m.key(rng), m.key(rng)
	if a > b {
		a, b = b, a
	}
	switch rng.IntN(10) {
	case 0, 1, 2, 3:
		l.span = ids.UserSpan([]byte(a), nil)
	case 4:
		l.span = ids.UserSpan([]byte(a), []byte{0})
	case 5:
		l.span = ids.UserSpan([]byte{0}, []byte{0})
	default:
		l.span = ids.UserSpan([]byte(a), []byte(b+"x"))
	}
	for _, f := range []uint8{noPut, noDelete} {
		if rng.IntN(10) == 0 {
			l.flags |= f
		}
	}
	for _, f := range []uint8{prevKV, fragment, progressNotify} {
		if rng.IntN(2) == 0 {
			l.flags |= f
		}
	}
	current := m.c.Current()
	switch rng.IntN(3) {
	case 0:
		l.lo, l.history = 1+ids.Revision(rng.Int64N(int64(current))), true
	case 1:
		l.lo = current + 1 + ids.Revision(rng.Int64N(20))
	}
	return l
}

func (c *client) pause(d time.Duration) bool {
	select {
	case <-time.After(d):
		return true
	case <-c.m.stop:
		return false
	}
}

// run opens streams, one after another, until the model stops and all expected events have come.
func (c *client) run() {
	for again := true; again; {
		again = c.session()
	}
}

func (c *client) session() (again bool) {
	m := c.m
	s := openStreamOf(named(c), m.srv, 1)
	c.asked, c.refused = nil, nil
	defer func() {
		s.cancel()
		<-s.ended
	}()
	live := map[int64]*logical{}
	next := int64(1)
	open := func(l *logical) {
		if c.opened && l.position < m.c.Current() {
			l.history = true
		}
		l.partial, l.created, l.asked, l.openAt = false, false, m.c.Current(), l.position
		if n := len(l.got); n > 0 { // the rest of an incomplete response is requested again
			last := 0
			for _, e := range l.ends {
				last = max(last, e)
			}
			l.got = l.got[:last]
		}
		live[next] = l
		c.asked = append(c.asked, l)
		s.create(l.request(next))
		next++
	}
	for _, l := range c.watches {
		if l.floor == 0 {
			open(l)
		}
	}
	c.opened = true
	life := time.NewTimer(time.Duration(c.rng.Int64N(int64(8 * time.Second))))
	defer life.Stop()
	if m.gentle {
		life.Stop()
	}
	ask := time.NewTicker(time.Duration(300+c.rng.IntN(500)) * time.Millisecond)
	defer ask.Stop()
	stop := m.stop
	for {
		select {
		case r := <-s.resps:
			c.take(live, r)
			if c.slow {
				c.pause(time.Duration(c.rng.Int64N(int64(30 * time.Millisecond))))
			}
		case <-ask.C:
			if len(s.reqs) == 0 {
				for _, l := range c.refused {
					open(l)
				}
				c.refused = nil
			}
			if c.rng.IntN(4) > 0 || next == 1 {
				select {
				case s.reqs <- &pb.WatchRequest{RequestUnion: &pb.WatchRequest_ProgressRequest{ProgressRequest: &pb.WatchProgressRequest{}}}:
				default:
				}
			} else if id := 1 + c.rng.Int64N(next-1); live[id] != nil && live[id].created && !m.gentle && len(s.reqs) < 8 {
				l := live[id] // cancel it and resume it on the same stream
				delete(live, id)
				s.drop(id)
				l.resumes++
				if l.floor == 0 {
					open(l)
				}
			}
			if stop == nil && c.complete() {
				return false
			}
		case <-life.C:
			for _, l := range c.watches {
				l.resumes++
			}
			return true
		case <-s.ctx.Done():
			return true
		case <-stop:
			stop = nil
			life.Stop()
		}
	}
}

func (c *client) take(live map[int64]*logical, r *pb.WatchResponse) {
	if r.Created || r.Canceled && r.CompactRevision == 0 {
		if c.denied(live, r) {
			return
		}
	}
	if r.WatchId == -1 {
		if len(r.Events) > 0 || r.Created {
			c.watches[0].fault("bad response for all watchers: %v", r)
		}
		for _, l := range live {
			if l.created {
				l.take(r)
			}
		}
		return
	}
	if l := live[r.WatchId]; l != nil {
		l.take(r)
	}
}

// complete reports whether all watches have all their events. m.deadline ends the wait.
func (c *client) complete() bool {
	for _, l := range c.watches {
		if l.floor == 0 && !l.finished {
			want := c.m.c.expected(l.span, l.lo, l.flags)
			// A watch that filters out all events wants none, but must still be created.
			if (l.lo == 0 || len(l.got) < len(want)) && len(l.faults) == 0 {
				if !c.m.deadline() {
					return false
				}
			}
			l.finished = true
		}
	}
	return true
}

func (m *model) deadline() bool {
	m.c.mu.Lock()
	defer m.c.mu.Unlock()
	return m.c.undecide < 0
}

// check compares the events of a watch with the history.
func (m *model) check(l *logical) []string {
	if l.lo == 0 {
		return append(l.faults, "never created")
	}
	want := m.c.expected(l.span, l.lo, l.flags)
	floor := m.c.Floor()
	got := l.got
	if l.floor > 0 {
		if l.floor > floor {
			l.fault("compacted at %d, above the floor %d", l.floor, floor)
		}
		if m.gentle && !l.history && !l.denied.ever.Load() {
			l.fault("canceled by compaction at %d although it missed nothing (position %d)", l.floor, l.position)
		}
		want = want[:min(len(want), len(got))]
	}
	for i := 0; i < min(len(got), len(want)); i++ {
		if err := m.checkEvent(l, got[i], want[i], floor); err != nil {
			l.fault("event %d: %v", i, err)
			return l.faults
		}
	}
	if len(got) != len(want) {
		l.fault("%d events instead of %d", len(got), len(want))
		return l.faults
	}
	seen := 0
	for _, end := range l.ends {
		if end < 0 { // a bookmark
			if seen < len(want) && int(want[seen].Rev) <= -end {
				l.fault("progress at %d before event %d of revision %d", -end, seen, want[seen].Rev)
			}
			continue
		}
		if end < len(got) && got[end-1].Kv.ModRevision == got[end].Kv.ModRevision {
			l.fault("revision %d is cut over responses", got[end].Kv.ModRevision)
		}
		seen = end
	}
	return l.faults
}

func (m *model) checkEvent(l *logical, got *mvccpb.Event, want *Event, floor ids.Revision) error {
	kv := got.Kv
	if string(kv.Key) != string(ids.EtcdKey(want.Key)) || kv.ModRevision != int64(want.Rev) ||
		kv.CreateRevision != int64(want.Create) || kv.Version != want.Version || string(kv.Value) != string(want.Value) ||
		(got.Type == mvccpb.Event_DELETE) != want.Tombstone {
		return fmt.Errorf("%v instead of %q at %d", got, want.Key, want.Rev)
	}
	prev := m.c.before(want)
	switch p := got.PrevKv; {
	case l.flags&prevKV == 0 || prev == nil:
		if p != nil {
			return fmt.Errorf("previous version %v of %v, where none belongs", p, got)
		}
	case p == nil:
		if want.Rev > floor {
			return fmt.Errorf("no previous version of %v; floor %d", got, floor)
		}
	case string(p.Value) != string(prev.Value) || p.ModRevision != int64(prev.Rev) || p.Version != prev.Version:
		return fmt.Errorf("previous version %v of %v instead of %d", p, got, prev.Rev)
	}
	return nil
}

// options of a run of the model.
type options struct {
	seed     uint64
	gentle   bool // without compactions that excuse a canceled watch
	tiny     bool // with budgets of a few events
	clients  int
	watches  int // number of watches of each client
	duration time.Duration
}

// runModel runs writers, watches and faults for a while. It returns the errors that it found.
func runModel(t testing.TB, o options) (faults []string) {
	rng := rand.New(rand.NewPCG(o.seed, 2))
	m := &model{t: t, seed: o.seed, gentle: o.gentle, keys: 40, stop: make(chan struct{})}
	m.c = newFake(o.seed, "k005", "k010", "k020", "k021", "k030")
	m.c.faults = halfway.Random(o.seed, 0.02)
	cfg := Config{
		StreamBytes: 2000 + rng.Int64N(20000), FanInBytes: 3000 + rng.Int64N(60000),
		WindowBytes: 500 + rng.Int64N(5000), BufferBytes: 100000, HistoryBytes: 10000 << rng.IntN(8),
		ProgressInterval: 400 * time.Millisecond, Memory: budget.New(20000 + rng.Int64N(200000)),
	}
	shared := !o.gentle && rng.IntN(3) > 0 // as on a node, only the budget limits the queues
	if shared {
		cfg.FanInBytes, cfg.BufferBytes = 0, 500<<rng.IntN(9)
	}
	if o.gentle {
		cfg.StreamBytes, cfg.FanInBytes, cfg.BufferBytes, cfg.Memory = 8<<20, 8<<20, 1<<30, budget.New(0)
	}
	if o.tiny { // most responses need memory, and catching up takes many steps
		cfg.Memory = budget.New(8000 + rng.Int64N(30000))
		cfg.StreamBytes = 300 << rng.IntN(5)
		threshold.Set("budget.smallResponse", 100<<rng.IntN(4))
		threshold.Set("watch.responseBytes", 250<<rng.IntN(4))
		threshold.Set("watch.ringEvents", 4)
		threshold.Set("watch.backlogScanMax", 8)
		defer threshold.Reset()
	}
	m.rights = newRights()
	cfg.Guard = m.rights
	var src Source = m.c
	if o.seed%3 != 0 {
		src = withNodes(m.c, []int{2, 7}[o.seed%3-1])
	}
	if o.seed%2 == 0 {
		cfg.Pace = &pace.Meter{}
		cfg.Pace.Observe(2, 4*time.Millisecond)
	}
	watcherMemory := budget.New(0)
	hub, err := newHub(complete(cfg), src, watcherMemory)
	if err != nil {
		t.Fatal(err)
	}
	m.hub, m.c.hub = hub, hub
	if err := hub.Start(); err != nil {
		t.Fatal(err)
	}
	m.srv = hub.Server(func() *pb.ResponseHeader { return &pb.ResponseHeader{ClusterId: 1, MemberId: 2, RaftTerm: 3} })
	m.writeFor(2 * time.Second)
	for i := range o.clients {
		c := &client{m: m, rng: rand.New(rand.NewPCG(o.seed, uint64(100+i))), slow: !o.gentle && i%4 == 0}
		for range o.watches {
			c.watches = append(c.watches, m.randomWatch(c.rng))
		}
		if i%5 == 1 {
			c.watches = m.herd(c.rng, o.watches)
		}
		m.clients = append(m.clients, c)
		m.wg.Go(c.run)
	}
	regulate := m.regulate()
	m.writeFor(o.duration / 2)
	stuck := m.key(rng) + "/stuck"
	if o.gentle {
		m.kept = m.c.Current() // the fake does not keep history for the watchers that wait
	}
	resolve := m.c.commitUnresolved(op{key: stuck, value: "t"}, deleting.SlowTxn)
	m.writeFor(o.duration / 2)
	m.endHarm()
	regulate()
	faults = m.awaitBystanders(stuck)
	resolve()
	if err := m.c.settle(); err != nil {
		faults = append(faults, err.Error())
	}
	close(m.stop)
	timer := time.AfterFunc(3*time.Minute, func() { // a watch that is not complete by then never will be
		m.c.mu.Lock()
		m.c.undecide = -1
		m.c.mu.Unlock()
	})
	m.wg.Wait()
	timer.Stop()
	if testing.Verbose() && m.c.undecide < 0 {
		m.dump()
	}
	time.Sleep(2 * lingers) // for the fan-ins to end
	all, _ := cfg.Memory.Usage()
	watchers, _ := watcherMemory.Usage()
	for _, u := range append(all, watchers...) {
		if u.Granted != 0 || u.Waiting != 0 {
			faults = append(faults, fmt.Sprintf(
				"%v still have %d bytes of the memory, and %d wait", u.Class, u.Granted, u.Waiting,
			))
		}
	}
	if err := hub.Close(); err != nil {
		faults = append(faults, err.Error())
	}
	if n := hub.streams.Buffered() + hub.cfg.Buffers.Used(); n != 0 {
		faults = append(faults, fmt.Sprintf("%d bytes are still buffered", n))
	}
	m.c.close()
	time.Sleep(time.Second) // for the goroutines that receive
	return append(faults, m.verdict()...)
}

// awaitBystanders waits until no watcher lacks an event, except those of a key whose lock is stuck.
func (m *model) awaitBystanders(stuck string) (faults []string) {
	for range 60 {
		time.Sleep(time.Second)
		faults = nil
		rows, _ := m.hub.Watching(math.MaxInt32)
		for _, w := range rows {
			span := ids.UserSpan(w.Key, w.RangeEnd)
			if !span.Contains(ids.UserKey([]byte(stuck))) && len(m.c.expected(span, w.Revision+1, 0)) > 0 {
				faults = append(faults, fmt.Sprintf("a watcher of %v waits at %d for the lock on %s", span, w.Revision, stuck))
			}
		}
		if len(faults) == 0 {
			break
		}
	}
	return faults
}

func (m *model) verdict() (faults []string) {
	for i, c := range m.clients {
		for j, l := range c.watches {
			for _, f := range m.check(l) {
				faults = append(faults, fmt.Sprintf("client %d watch %d %v flags %x from %d (resumed %d times, last from %d): %s",
					i, j, l.span, l.flags, l.lo, l.resumes, l.openAt, f))
			}
		}
	}
	for _, r := range m.c.ranges {
		if len(r.subs) > 0 {
			faults = append(faults, fmt.Sprintf("range %d still has subscriptions", r.desc.ID))
		}
	}
	return faults
}

// dump logs the state of fan-ins, if watches are not complete.
func (m *model) dump() {
	for key, g := range m.hub.mu.fanIns {
		m.t.Logf("run [%q,%q): frontier %d born %v members %d set %d waiting %d spilled to %d joining %d parked %d", key.start, key.end,
			g.at(), g.mu.born, g.members, g.mu.set.n, len(g.mu.waiting.events), g.mu.spillTo, len(g.mu.joining), len(g.mu.parked))
		for _, l := range g.mu.inputs {
			m.t.Logf("    %v of %v: v %d (%d) delivered %d live %v gone %v in flight %v resting %v claims %v", l.span, l.desc, l.v, l.vp,
				l.delivered, l.live, l.gone, l.inFlight, l.resting, l.claims)
		}
	}
	for _, c := range m.clients {
		for _, l := range c.watches {
			if want := m.c.expected(l.span, l.lo, l.flags); l.floor == 0 && len(l.got) < len(want) {
				m.t.Logf("%v got %d of %d; next %d %q", l.span, len(l.got), len(want), want[len(l.got)].Rev, want[len(l.got)].Key)
			}
		}
	}
}

// writeFor runs writers and faults for a while.
func (m *model) writeFor(d time.Duration) {
	var wg sync.WaitGroup
	until := time.Now().Add(d)
	worker := func(n uint64, pause time.Duration, f func(rng *rand.Rand)) {
		rng := rand.New(rand.NewPCG(m.seed, n))
		wg.Go(func() {
			for time.Now().Before(until) {
				time.Sleep(time.Duration(rng.Int64N(int64(pause))))
				f(rng)
			}
		})
	}
	for i := range 3 {
		worker(uint64(10+i), 20*time.Millisecond, m.put)
	}
	worker(20, 60*time.Millisecond, m.transaction)
	worker(30, 700*time.Millisecond, func(rng *rand.Rand) {
		m.c.mu.Lock()
		r := m.c.ranges[rng.IntN(len(m.c.ranges))]
		m.c.mu.Unlock()
		m.c.endFeeds(r, rng.IntN(2) == 0)
	})
	worker(40, 900*time.Millisecond, func(rng *rand.Rand) { m.c.split(m.key(rng)) })
	worker(41, 900*time.Millisecond, func(rng *rand.Rand) {
		m.c.mu.Lock()
		i := rng.IntN(len(m.c.ranges))
		m.c.mu.Unlock()
		m.c.merge(i)
	})
	worker(50, 3*time.Second, func(rng *rand.Rand) {
		c := cmp.Or(m.kept, m.c.Current())
		m.c.compact(max(1, c-ids.Revision(rng.Int64N(40))))
	})
	if !m.gentle {
		worker(61, time.Second, func(rng *rand.Rand) {
			key := m.key(rng)
			defer m.c.splitUnlisted(key+"x"[:rng.IntN(2)], key)()
			time.Sleep(time.Duration(rng.Int64N(int64(4 * time.Second))))
		})
		worker(60, 2*time.Second, func(rng *rand.Rand) {
			m.c.mu.Lock()
			r := m.c.ranges[rng.IntN(len(m.c.ranges))]
			r.leaderless = true
			m.c.mu.Unlock()
			time.Sleep(time.Duration(rng.Int64N(int64(2 * time.Second))))
			m.c.mu.Lock()
			r.leaderless = false
			m.c.mu.Unlock()
		})
	}
	wg.Wait()
}

func (m *model) endHarm() {
	m.c.mu.Lock()
	defer m.c.mu.Unlock()
	for _, r := range m.c.ranges {
		r.leaderless = false
	}
}

func (m *model) put(rng *rand.Rand) {
	ops := make([]op, 1+rng.IntN(2)*rng.IntN(4))
	used := map[string]bool{}
	out := ops[:0]
	for range ops {
		if k := m.key(rng); !used[k] {
			used[k] = true
			out = append(out, op{key: k, value: strings.Repeat("v", rng.IntN(100)), del: rng.IntN(4) == 0})
		}
	}
	m.c.write(out...)
}

func (m *model) transaction(rng *rand.Rand) {
	var ops []op
	used := map[string]bool{}
	for range 2 + rng.IntN(3) {
		if k := m.key(rng); !used[k] {
			used[k] = true
			ops = append(ops, op{key: k, value: "t", del: rng.IntN(5) == 0})
		}
	}
	m.c.transact(ops...)
}

func seeds(t *testing.T) []uint64 {
	if *seedFlag != 0 {
		return []uint64{*seedFlag}
	}
	n := *seedsFlag
	if testing.Short() || !longtest.Enabled() {
		n = 1
	}
	out := make([]uint64, n)
	for i := range out {
		out[i] = longtest.NextSeed(t)
	}
	return out
}

func report(t *testing.T, faults []string) {
	t.Helper()
	for i, f := range faults {
		if i == 10 {
			t.Errorf("… and %d more", len(faults)-i)
			break
		}
		t.Error(f)
	}
}

//longtest:costly
func TestModel(t *testing.T) {
	for _, seed := range seeds(t) {
		for _, gentle := range []bool{false, true} {
			t.Run(fmt.Sprintf("gentle=%v/seed=%d", gentle, seed), func(t *testing.T) {
				t.Logf("repeat with -watch.seed=%d", seed)
				synctest.Test(t, func(t *testing.T) {
					report(t, runModel(t, options{seed: seed, gentle: gentle, clients: 30, watches: 25, duration: longtest.Pick(3*time.Second, *loadFlag)}))
				})
			})
		}
	}
}

//longtest:costly
func TestModelWithTinyBudgets(t *testing.T) {
	for _, seed := range seeds(t) {
		t.Run(fmt.Sprintf("seed=%d", seed), func(t *testing.T) {
			t.Logf("repeat with -watch.seed=%d", seed)
			synctest.Test(t, func(t *testing.T) {
				report(t, runModel(t, options{seed: seed, tiny: true, clients: 15, watches: 10, duration: longtest.Pick(3*time.Second, *loadFlag)}))
			})
		})
	}
}
