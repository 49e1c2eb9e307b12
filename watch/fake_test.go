package watch

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"math"
	"math/rand/v2"
	"slices"
	"sync"
	"time"

	"github.com/pontoon-kv/pontoon/internal/revision/deleting"
	"github.com/pontoon-kv/pontoon/internal/revision/nodeclaim"
	"github.com/pontoon-kv/pontoon/internal/testing/halfway"
	"github.com/pontoon-kv/pontoon/proto/ids"
)

// fakeCluster is a keyspace cut into ranges, as one node sees it. Leaders append, and the node's replicas
// apply later. It does the worst that the contract of Source allows: claims ahead of the replica, late
// transactions, feeds that end, ranges that split and merge, missing leaders, and history that is removed.
type fakeCluster struct {
	mu       sync.Mutex
	rng      *rand.Rand
	current  ids.Revision
	floor    ids.Revision
	versions map[string][]*version // by key, in order of revision
	keys     []string              // sorted
	history  []*Event              // everything that was committed, by (rev, op)
	// locked has the keys of undecided transactions, each with a revision that the transaction will exceed.
	locked   map[string]ids.Revision
	longHeld map[string]deleting.Cause // the locked keys that claims report as held for long
	ranges   []*fakeRange              // by span; the ranges as their leaders know them
	nextID   ids.RangeID
	changed  chan struct{} // closed, and made anew, when a replica has applied an entry
	undecide int           // transactions that are not resolved everywhere
	stop     chan struct{}
	wg       sync.WaitGroup

	faults *halfway.Faults // of reads of history, set before the hub starts

	quick    bool // no delays
	resolves int
	previous int
	windows  int
	hub      *Hub
}

type version struct {
	ev      *Event
	applied bool
	removed bool // removed physically
}

// fakeRange is a range's log with its leader, and this node's replica.
type fakeRange struct {
	c          *fakeCluster
	desc       *ids.Descriptor // at the leader
	log        []*entry
	firstIndex uint64
	dead       bool // absorbed by its left neighbour
	leaderless bool
	unlisted   bool         // Locate does not find it
	gone       ids.Revision // the physical floor G

	// These belong to the replica.
	sinkMu  sync.Mutex
	applied uint64
	known   *ids.Descriptor // nil until the replica exists
	subs    []*fakeSub
	wake    chan struct{}
}

type entry struct {
	index    uint64
	versions []*version
	resolved ids.Revision
	// change changes the spans of ranges. It is called when the entry is applied.
	change func()
	after  func() bool // must return true before the entry can be applied
}

// fakeSub is a subscription. Its replica may be further behind than the last one, so it begins with a replay.
type fakeSub struct {
	replay []Batch
	sink   Sink
}

func newFake(seed uint64, bounds ...string) *fakeCluster {
	c := &fakeCluster{
		rng: rand.New(rand.NewPCG(seed, 1)), current: 1, versions: map[string][]*version{}, locked: map[string]ids.Revision{},
		longHeld: map[string]deleting.Cause{}, nextID: 3, changed: make(chan struct{}), stop: make(chan struct{}),
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	start := ids.UserSpace.Start
	for _, b := range append(bounds, "") {
		end := ids.UserKey([]byte(b))
		if b == "" {
			end = ids.UserSpace.End
		}
		r := c.newRange(ids.Span{Start: start, End: end}, 1)
		r.known = r.desc
		start = end
	}
	return c
}

func (c *fakeCluster) newRange(span ids.Span, gen ids.Generation) *fakeRange {
	r := &fakeRange{
		c: c, desc: &ids.Descriptor{ID: c.nextID, Span: span, Generation: gen}, firstIndex: 10, applied: 10,
		wake: make(chan struct{}, 1),
	}
	c.nextID++
	c.ranges = append(c.ranges, r)
	slices.SortFunc(c.ranges, func(a, b *fakeRange) int { return cmp.Compare(string(a.desc.Span.Start), string(b.desc.Span.Start)) })
	c.wg.Go(r.applyLoop)
	return r
}

func (c *fakeCluster) close() {
	close(c.stop)
	c.wg.Wait()
}

func (c *fakeCluster) sleep(d time.Duration) bool {
	select {
	case <-time.After(d):
		return true
	case <-c.stop:
		return false
	}
}

func (c *fakeCluster) n(n int64) int64 {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.rng.Int64N(n)
}

func (c *fakeCluster) delay(most time.Duration) time.Duration {
	if c.quick {
		return 0
	}
	return time.Duration(c.n(int64(most)))
}

func (c *fakeCluster) rangeOf(key string) *fakeRange {
	for _, r := range c.ranges {
		if r.desc.Span.Contains([]byte(key)) {
			return r
		}
	}
	panic("no range for " + key)
}

func (r *fakeRange) index() uint64 { return r.firstIndex + uint64(len(r.log)) }

// resolvedLocked is the revision that the leader may claim.
func (r *fakeRange) resolvedLocked() ids.Revision {
	v := r.c.current
	for k, p := range r.c.locked {
		if r.desc.Span.Contains([]byte(k)) {
			v = min(v, p)
		}
	}
	return v
}

// deletingLocked is the leader's claim with its locks, or nil if none is held for long.
func (r *fakeRange) deletingLocked() *deleting.Claim {
	claim, listed := &deleting.Claim{Revision: r.c.current}, false
	for k, p := range r.c.locked {
		if key := []byte(k); r.desc.Span.Contains(key) {
			cause, long := r.c.longHeld[k]
			if listed = listed || long; !long {
				cause = deleting.RecentTxn
			}
			claim.Locks = append(claim.Locks, deleting.Lock{Span: ids.Span{Start: key, End: ids.Next(key)}, Final: p, Cause: cause})
		}
	}
	if !listed {
		return nil
	}
	return claim
}

// commitUnresolved commits a write, but its range keeps the lock and applies it only when finish is called.
func (c *fakeCluster) commitUnresolved(o op, cause deleting.Cause) (finish func()) {
	key, left := string(ids.UserKey([]byte(o.key))), 1
	c.mu.Lock()
	defer c.mu.Unlock()
	c.locked[key], c.longHeld[key] = c.current, cause
	c.undecide++
	c.current++
	v := c.makeLocked(o, c.current, 0)
	return func() { c.resolveOne(o, v, &left) }
}

func (r *fakeRange) appendLocked(e *entry) {
	e.index = r.index() + 1
	r.log = append(r.log, e)
	select {
	case r.wake <- struct{}{}:
	default:
	}
}

// op is one write of a request.
type op struct {
	key, value string
	del        bool
}

// makeLocked makes the version that an op leaves. It returns nil if the op changes nothing.
func (c *fakeCluster) makeLocked(o op, rev ids.Revision, n uint32) *version {
	key := string(ids.UserKey([]byte(o.key)))
	ev := &Event{Key: []byte(key), Rev: rev, Op: n, Create: rev, Version: 1, Value: []byte(o.value), Tombstone: o.del}
	old := c.versions[key]
	if len(old) > 0 && old[len(old)-1].ev.Rev == rev {
		old[len(old)-1].ev.Replaced = true
	}
	if len(old) > 0 && !old[len(old)-1].ev.Tombstone {
		last := old[len(old)-1].ev
		ev.Create, ev.Version = last.Create, last.Version+1
	} else if o.del {
		return nil
	}
	if o.del {
		ev.Create, ev.Version, ev.Value = 0, 0, nil
	}
	v := &version{ev: ev}
	if old == nil {
		i, _ := slices.BinarySearch(c.keys, key)
		c.keys = slices.Insert(c.keys, i, key)
	}
	c.versions[key] = append(old, v)
	c.history = append(c.history, ev)
	return v
}

// write is a request to one range. It returns the revision, or 0 if nothing was written.
func (c *fakeCluster) write(ops ...op) ids.Revision {
	c.mu.Lock()
	defer c.mu.Unlock()
	r := c.rangeOf(string(ids.UserKey([]byte(ops[0].key))))
	if r.leaderless {
		return 0
	}
	e := &entry{}
	for i, o := range ops {
		key := string(ids.UserKey([]byte(o.key)))
		if c.locked[key] > 0 || c.rangeOf(key) != r {
			continue
		}
		if v := c.makeLocked(o, c.current+1, uint32(i)); v != nil {
			e.versions = append(e.versions, v)
		}
	}
	if len(e.versions) == 0 {
		return 0
	}
	c.current++
	if c.rng.IntN(8) > 0 {
		e.resolved = r.resolvedLocked()
	}
	r.appendLocked(e)
	return c.current
}

// transact writes to several ranges. The first range has the revision at once, the others later.
func (c *fakeCluster) transact(ops ...op) {
	c.mu.Lock()
	defer c.mu.Unlock()
	for _, o := range ops {
		key := string(ids.UserKey([]byte(o.key)))
		if c.locked[key] > 0 || c.rangeOf(key).leaderless {
			return
		}
	}
	for _, o := range ops {
		c.locked[string(ids.UserKey([]byte(o.key)))] = c.current
	}
	c.undecide++
	decide := time.Duration(c.rng.Int64N(int64(50 * time.Millisecond)))
	c.wg.Go(func() {
		if c.sleep(decide) {
			c.commit(ops)
		}
	})
}

// commit decides a prepared transaction and resolves it in each range, at different times.
func (c *fakeCluster) commit(ops []op) {
	c.mu.Lock()
	defer c.mu.Unlock()
	abort := c.rng.IntN(4) == 0
	versions := make([]*version, len(ops))
	wrote := false
	for i, o := range ops {
		if !abort {
			versions[i] = c.makeLocked(o, c.current+1, uint32(i))
			if c.current%2 == 0 {
				c.longHeld[string(ids.UserKey([]byte(o.key)))] = deleting.Cause(c.rng.IntN(2))
			}
			wrote = wrote || versions[i] != nil
		}
	}
	if wrote {
		c.current++
	}
	// Ranges may have split or merged meanwhile, so each key is resolved separately.
	left := len(ops)
	for i, o := range ops {
		late := time.Duration(0)
		if i > 0 {
			late = time.Duration(c.rng.Int64N(int64(200 * time.Millisecond)))
		}
		c.wg.Go(func() {
			for first := true; ; first = false {
				if !first || late > 0 {
					if !c.sleep(max(late, time.Millisecond)) {
						return
					}
				}
				if c.resolveOne(o, versions[i], &left) {
					return
				}
			}
		})
	}
}

func (c *fakeCluster) resolveOne(o op, v *version, left *int) bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	key := string(ids.UserKey([]byte(o.key)))
	r := c.rangeOf(key)
	if r.leaderless {
		return false
	}
	delete(c.locked, key)
	delete(c.longHeld, key)
	e := &entry{}
	if v != nil {
		e.versions = []*version{v}
	}
	e.resolved = r.resolvedLocked()
	r.appendLocked(e)
	if *left--; *left == 0 {
		c.undecide--
	}
	return true
}

// applyLoop is the replica. It applies the leader's entries after a delay.
func (r *fakeRange) applyLoop() {
	c := r.c
	for {
		c.mu.Lock()
		var e *entry
		if r.known != nil && r.applied < r.index() {
			e = r.log[r.applied-r.firstIndex]
		}
		if e != nil && e.after != nil && !e.after() {
			e = nil
		}
		changed := c.changed
		c.mu.Unlock()
		if e == nil {
			select {
			case <-r.wake:
			case <-changed:
			case <-c.stop:
				return
			}
			continue
		}
		if !c.quick && !c.sleep(c.delay(5*time.Millisecond)) {
			return
		}
		r.apply(e)
	}
}

func (r *fakeRange) apply(e *entry) {
	c := r.c
	r.sinkMu.Lock()
	defer r.sinkMu.Unlock()
	c.mu.Lock()
	if r.applied >= e.index {
		c.mu.Unlock()
		return // a snapshot has brought this entry already
	}
	b := Batch{Index: e.index, Resolved: e.resolved}
	for _, v := range e.versions {
		v.applied = true
		b.Events = append(b.Events, v.ev)
	}
	r.applied = e.index
	if e.change != nil {
		e.change()
	}
	close(c.changed)
	c.changed = make(chan struct{})
	c.mu.Unlock()
	if e.change != nil {
		r.endLocked(&ids.WrongRangeError{Range: r.desc.ID})
		return
	}
	for _, s := range r.subs {
		s.replayLocked()
		s.sink.Batch(b)
	}
}

func (s *fakeSub) replayLocked() {
	for _, old := range s.replay {
		s.sink.Batch(old)
	}
	s.replay = nil
}

func (r *fakeRange) endLocked(err error) {
	for _, s := range r.subs {
		s.replay = nil
		s.sink.Ended(err)
	}
	r.subs = nil
}

// endFeeds ends a range's feeds. With jump, the replica takes a snapshot.
func (c *fakeCluster) endFeeds(r *fakeRange, jump bool) {
	r.sinkMu.Lock()
	defer r.sinkMu.Unlock()
	if jump {
		c.mu.Lock()
		for r.known != nil && r.applied < r.index() {
			e := r.log[r.applied-r.firstIndex]
			if e.change != nil {
				break
			}
			for _, v := range e.versions {
				v.applied = true
			}
			r.applied++
		}
		close(c.changed)
		c.changed = make(chan struct{})
		c.mu.Unlock()
	}
	r.endLocked(errors.New("the replica took a snapshot"))
}

// split splits a range at an etcd key.
func (c *fakeCluster) split(at string) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.splitLocked(at)
}

// splitUnlisted is split, but the range of another key cannot be located until publish is called.
func (c *fakeCluster) splitUnlisted(at, unlisted string) (publish func()) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.splitLocked(at)
	r := c.rangeOf(string(ids.UserKey([]byte(unlisted))))
	r.unlisted = true
	return func() {
		c.mu.Lock()
		defer c.mu.Unlock()
		r.unlisted = false
	}
}

func (c *fakeCluster) splitLocked(at string) {
	key := ids.UserKey([]byte(at))
	r := c.rangeOf(string(key))
	if string(r.desc.Span.Start) == string(key) || r.leaderless {
		return
	}
	d := *r.desc
	d.Span.End, d.Generation = key, d.Generation+1
	right := c.newRange(ids.Span{Start: key, End: r.desc.Span.End}, d.Generation)
	right.gone = r.gone
	r.desc = &d
	r.appendLocked(&entry{change: func() {
		r.known = &d
		right.known = right.desc
	}})
}

// merge has a range absorb its right neighbour.
func (c *fakeCluster) merge(i int) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if i+1 >= len(c.ranges) {
		return
	}
	l, r := c.ranges[i], c.ranges[i+1]
	if l.leaderless || r.leaderless || l.known != l.desc || r.known != r.desc {
		return
	}
	for k := range c.locked { // transactions have to be resolved before a merge
		if l.desc.Span.Contains([]byte(k)) || r.desc.Span.Contains([]byte(k)) {
			return
		}
	}
	d := *l.desc
	d.Span.End, d.Generation = r.desc.Span.End, max(d.Generation, r.desc.Generation)+1
	r.dead = true
	c.ranges = slices.Delete(c.ranges, i+1, i+2)
	r.appendLocked(&entry{change: func() { r.known = &ids.Descriptor{ID: r.desc.ID} }})
	end := r.index()
	l.desc = &d
	l.appendLocked(&entry{
		after:  func() bool { return r.applied >= end },
		change: func() { l.known, l.gone = &d, max(l.gone, r.gone) },
	})
}

// compact raises the floor and tells the hub. It removes history some time later.
func (c *fakeCluster) compact(f ids.Revision) {
	c.mu.Lock()
	c.floor = max(c.floor, f)
	hub := c.hub
	c.mu.Unlock()
	c.wg.Go(func() {
		if !c.sleep(c.delay(20 * time.Millisecond)) {
			return
		}
		if hub != nil {
			hub.FloorRaised(f)
		}
		if c.sleep(2 * time.Second) {
			c.collect(f)
		}
	})
}

func (c *fakeCluster) collect(f ids.Revision) {
	c.mu.Lock()
	defer c.mu.Unlock()
	for _, r := range c.ranges {
		if r.known != r.desc {
			continue // the replica is behind
		}
		r.gone = max(r.gone, min(f, r.resolvedLocked()))
		for _, k := range c.keys {
			if !r.desc.Span.Contains([]byte(k)) {
				continue
			}
			vs := c.versions[k]
			for i, v := range vs {
				newest := i+1 == len(vs) || vs[i+1].ev.Rev > r.gone
				if v.ev.Rev < r.gone && (!newest || v.ev.Tombstone) {
					v.removed = true
				}
			}
		}
	}
}

// Locate implements Source. It returns what this node knows, that is, what its replicas have applied.
func (c *fakeCluster) Locate(_ context.Context, span ids.Span) ([]*ids.Descriptor, error) {
	if d := c.delay(time.Millisecond); d > 0 {
		time.Sleep(d)
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	var out []*ids.Descriptor
	for _, r := range c.ranges {
		if r.known == nil || r.known != r.desc || r.unlisted && r.desc.Span.Overlaps(span) {
			return nil, &ids.UnavailableError{Range: r.desc.ID, Reason: "not yet here"}
		}
		if r.desc.Span.Overlaps(span) {
			out = append(out, r.desc)
		}
	}
	return out, nil
}

func (c *fakeCluster) find(d *ids.Descriptor) (*fakeRange, error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	for _, r := range c.ranges {
		if r.desc.ID == d.ID && r.known != nil && r.known.Generation == d.Generation {
			return r, nil
		}
	}
	return nil, &ids.WrongRangeError{Range: d.ID}
}

// Subscribe implements Source.
func (c *fakeCluster) Subscribe(ctx context.Context, d *ids.Descriptor, sink Sink) (Subscription, error) {
	r, err := c.find(d)
	if err != nil {
		return Subscription{}, err
	}
	r.sinkMu.Lock()
	defer r.sinkMu.Unlock()
	if _, err := c.find(d); err != nil {
		return Subscription{}, err
	}
	s := &fakeSub{sink: sink}
	r.subs = append(r.subs, s)
	c.mu.Lock()
	index := r.applied
	for i := c.rng.IntN(6); i > 0 && index > r.firstIndex && !c.quick; i-- {
		e := r.log[index-r.firstIndex-1]
		if e.change != nil {
			break
		}
		b := Batch{Index: e.index, Resolved: e.resolved}
		for _, v := range e.versions {
			b.Events = append(b.Events, v.ev)
		}
		s.replay = append([]Batch{b}, s.replay...)
		index--
	}
	c.mu.Unlock()
	if len(s.replay) > 0 {
		c.wg.Go(func() {
			if c.sleep(c.delay(5 * time.Millisecond)) {
				r.sinkMu.Lock()
				s.replayLocked()
				r.sinkMu.Unlock()
			}
		})
	}
	return Subscription{Index: index, Cancel: func() {
		r.sinkMu.Lock()
		defer r.sinkMu.Unlock()
		s.replay = nil
		r.subs = slices.DeleteFunc(r.subs, func(x *fakeSub) bool { return x == s })
	}}, ctx.Err()
}

// behindLocked chooses a replica to read from, as far behind as the contract allows. It returns the versions
// that this replica does not have yet.
func (r *fakeRange) behindLocked(index uint64) map[*version]bool {
	behind := map[*version]bool{}
	if r.c.quick {
		return behind
	}
	at := r.applied
	for n := r.c.rng.IntN(20); n > 0 && at > max(index, r.firstIndex); n-- {
		e := r.log[at-r.firstIndex-1]
		if e.change != nil {
			break
		}
		for _, v := range e.versions {
			behind[v] = true
		}
		at--
	}
	return behind
}

// HistoryNode implements Source. A quick cluster has only local replicas.
func (c *fakeCluster) HistoryNode(d *ids.Descriptor) ids.NodeID {
	if c.quick {
		return 0
	}
	return ids.NodeID(d.ID % 3)
}

// VersionsAt implements Source. It leaves some reads to the caller.
func (c *fakeCluster) VersionsAt(
	ctx context.Context, _ ids.NodeID, reads []RangeRead, from, to ids.Revision, previous bool, fn func(*Event) bool,
) (left []RangeRead, err error) {
	for _, r := range reads {
		if c.n(4) == 0 {
			left = append(left, r)
		} else if err := c.VersionsOf(ctx, r, from, to, previous, fn); err != nil {
			return nil, err
		}
	}
	return left, nil
}

// VersionsOf implements Source. A quick cluster follows all hints and supplies no previous versions. Any other decides
// both at random.
func (c *fakeCluster) VersionsOf(ctx context.Context, r RangeRead, from, to ids.Revision, previous bool, fn func(*Event) bool) error {
	if !c.quick && c.n(4) == 0 {
		r.Keys, r.KeysOnly = nil, false
	}
	supplies := previous && !c.quick && c.n(2) == 0
	return c.versionsIn(ctx, r.Range, r.Span, from, to, r.Index, func(ev *Event) bool {
		if _, listed := slices.BinarySearchFunc(r.Keys, ev.Key, bytes.Compare); r.Keys != nil && !listed {
			return true
		}
		if r.KeysOnly {
			return ev.Replaced || fn(&Event{Key: ev.Key, Rev: ev.Rev})
		}
		if supplies {
			if prev := c.before(ev); prev != nil && prev.Rev <= from {
				supplied := *ev
				supplied.Prev = prev
				return fn(&supplied)
			}
		}
		return fn(ev)
	})
}

// versionsIn is VersionsOf without hints and previous versions.
func (c *fakeCluster) versionsIn(ctx context.Context, d *ids.Descriptor, span ids.Span, from, to ids.Revision, index uint64,
	fn func(*Event) bool,
) error {
	if dl := c.delay(2 * time.Millisecond); dl > 0 {
		time.Sleep(dl)
	}
	for {
		r, err := c.find(d)
		if err != nil {
			return err
		}
		c.mu.Lock()
		if r.applied >= index {
			c.mu.Unlock()
			break
		}
		changed := c.changed
		c.mu.Unlock()
		select {
		case <-changed:
		case <-ctx.Done():
			return ctx.Err()
		case <-c.stop:
			return errors.New("stopped")
		}
	}
	r, err := c.find(d)
	if err != nil {
		return err
	}
	c.mu.Lock()
	c.windows++
	if from+1 < r.gone {
		defer c.mu.Unlock()
		return &CompactedError{Floor: r.gone}
	}
	var out []*Event
	behind := r.behindLocked(index)
	span = span.Intersect(d.Span)
	i, _ := slices.BinarySearch(c.keys, string(span.Start))
	for ; i < len(c.keys) && c.keys[i] < string(span.End); i++ {
		vs := c.versions[c.keys[i]]
		for j := len(vs) - 1; j >= 0 && vs[j].ev.Rev > from; j-- {
			if v := vs[j]; v.applied && !v.removed && v.ev.Rev <= to && !behind[v] {
				out = append(out, v.ev)
			}
		}
	}
	c.mu.Unlock()
	out, failure := halfway.Cut(c.faults, out)
	for _, ev := range out {
		if !fn(ev) {
			return nil
		}
	}
	return failure
}

// Previous implements Source.
func (c *fakeCluster) Previous(ctx context.Context, d *ids.Descriptor, key []byte, rev ids.Revision) (*Event, error) {
	r, err := c.find(d)
	if err != nil {
		return nil, err
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	c.previous++
	if rev-1 < r.gone {
		return nil, &CompactedError{Floor: r.gone}
	}
	vs := c.versions[string(key)]
	for _, v := range slices.Backward(vs) {
		if ev := v.ev; ev.Rev < rev {
			if ev.Tombstone {
				return nil, nil
			}
			return ev, nil
		}
	}
	return nil, ctx.Err()
}

// PreviousPage implements Source. A page ends with the value that fills 1 MiB.
func (c *fakeCluster) PreviousPage(ctx context.Context, d *ids.Descriptor, keys [][]byte, rev ids.Revision) (page []*Event, err error) {
	if !slices.IsSortedFunc(keys, bytes.Compare) || !d.Span.Contains(keys[0]) || !d.Span.Contains(keys[len(keys)-1]) {
		panic("the keys of a page are not ascending, or not in its range")
	}
	for room := 1 << 20; len(page) < len(keys) && room > 0; room -= len(page[len(page)-1].Value) {
		key := keys[len(page)]
		prev, err := c.Previous(ctx, d, key, rev)
		if err != nil {
			return nil, err
		}
		page = append(page, cmp.Or(prev, &Event{Key: key, Tombstone: true}))
	}
	return page, nil
}

// Resolve implements Source.
func (c *fakeCluster) Resolve(descs []*ids.Descriptor, done func(Claim)) {
	c.mu.Lock()
	c.resolves += len(descs)
	c.mu.Unlock()
	for _, d := range descs {
		if c.quick {
			done(c.claim(d))
			continue
		}
		there, back := c.delay(4*time.Millisecond), c.delay(4*time.Millisecond)
		c.wg.Go(func() {
			claim := Claim{Range: d.ID, Err: errors.New("stopped")}
			if c.sleep(there) {
				claim = c.claim(d)
				c.sleep(back)
			}
			done(claim)
		})
	}
}

func (c *fakeCluster) claim(d *ids.Descriptor) Claim {
	c.mu.Lock()
	defer c.mu.Unlock()
	for _, r := range c.ranges {
		if r.desc.ID == d.ID && !r.leaderless {
			return Claim{Range: d.ID, Revision: r.resolvedLocked(), Index: r.index(), Deleting: r.deletingLocked()}
		}
	}
	return Claim{Range: d.ID, Err: &ids.UnavailableError{Range: d.ID, Reason: "no leader"}}
}

// ClaimNode implements Source. Only the claims of a nodeCluster name a node that the hub could ask.
func (c *fakeCluster) ClaimNode(node ids.NodeID, _ nodeclaim.Request, _ func(*nodeclaim.Claim, error)) {
	panic(fmt.Sprintf("node %d has made no claim", node))
}

// MayLackQuorum implements Source.
func (c *fakeCluster) MayLackQuorum(d *ids.Descriptor) bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	return slices.ContainsFunc(c.ranges, func(r *fakeRange) bool { return r.desc.ID == d.ID && r.leaderless })
}

// NoteAnswered implements Source. The fake serves no reads that would have to reflect it.
func (c *fakeCluster) NoteAnswered(ids.Revision) {}

// NoteEvent implements Source.
func (c *fakeCluster) NoteEvent(*Event) {}

// Confirm implements Source.
func (c *fakeCluster) Confirm(ctx context.Context) (current, floor ids.Revision, err error) {
	if d := c.delay(3 * time.Millisecond); d > 0 {
		time.Sleep(d)
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.current, c.floor, ctx.Err()
}

// Refresh implements Source. The fake's revision is always up to date.
func (c *fakeCluster) Refresh(context.Context) {}

// Current implements Source.
func (c *fakeCluster) Current() ids.Revision {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.current
}

// Floor implements Source.
func (c *fakeCluster) Floor() ids.Revision {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.floor
}

// settle waits until all transactions are decided and applied.
func (c *fakeCluster) settle() error {
	for range 100000 {
		c.mu.Lock()
		ok := c.undecide == 0
		for _, r := range c.ranges {
			ok = ok && r.applied == r.index() && r.known == r.desc
		}
		c.mu.Unlock()
		if ok {
			return nil
		}
		time.Sleep(10 * time.Millisecond)
	}
	return fmt.Errorf("the cluster does not settle")
}

// expected returns the events that a watch from revision lo has to get, in order.
func (c *fakeCluster) expected(span ids.Span, lo ids.Revision, flags uint8) []*Event {
	c.mu.Lock()
	defer c.mu.Unlock()
	i, _ := slices.BinarySearchFunc(c.history, lo, func(e *Event, r ids.Revision) int { return cmp.Compare(e.Rev, r) })
	var out []*Event
	for _, e := range c.history[i:] {
		if !span.Contains(e.Key) || e.Tombstone && flags&noDelete != 0 || !e.Tombstone && flags&noPut != 0 {
			continue
		}
		out = append(out, e)
	}
	return out
}

// before returns the previous version of an event's key.
func (c *fakeCluster) before(e *Event) *Event {
	c.mu.Lock()
	defer c.mu.Unlock()
	var last *Event
	for _, v := range c.versions[string(e.Key)] {
		if v.ev.Rev >= e.Rev || v.ev.Rev > math.MaxInt64-1 {
			break
		}
		last = v.ev
	}
	if last == nil || last.Tombstone {
		return nil
	}
	return last
}
