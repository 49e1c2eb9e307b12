package sendbuf

import (
	"cmp"
	"context"
	"fmt"
	"maps"
	"slices"
	"time"

	"github.com/pontoon-kv/pontoon/internal/clock"
	"github.com/pontoon-kv/pontoon/internal/flow/budget"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	"go.uber.org/zap"
)

const (
	// StalledAfter is how long a connection or a stream may take nothing while others need its memory.
	StalledAfter = budget.StalledAfter
	// OwingStalledAfter replaces StalledAfter for a watch whose client might skip events when it resumes.
	OwingStalledAfter = 5 * time.Minute
	// evictionTime is how long requests have to be short of memory before a watch is ended for them. The buffers of
	// watchers are evicted meanwhile, which may be enough.
	evictionTime = 2 * time.Second
	// RelieveEvery is the interval at which Relieve looks for stalled clients.
	RelieveEvery = time.Second / 2
	// pausedAfter is when the broker learns that a client is not reading. That must be before the shortest wait for
	// memory, of a second, is over.
	pausedAfter = RelieveEvery / 2
	// closePause lets the handlers of a closed connection release their memory, so that no more are closed than needed.
	closePause = time.Millisecond
)

// Relieve frees the memory of clients that do not read, while others need it. It first drops the blocks of lists,
// which can be read again. If that is not enough, it ends stalled calls or connections. It runs until ctx is done.
func (u *Tracker) Relieve(ctx context.Context) {
	var sufficed time.Time // when the node as a whole last had enough memory
	for clock.Rest(ctx, RelieveEvery) {
		conns := u.connections()
		for _, c := range conns {
			c.pollSocket()
		}
		if u.budget.Needed().Contains(budget.Lists) {
			for _, c := range conns {
				c.drop(time.Now().Add(-droppedAfter))
			}
		}
		if sufficed.IsZero() || !u.budget.Needed().Contains(budget.Watches) {
			sufficed = time.Now()
		}
		classes := budget.AllClasses
		if time.Since(sufficed) < evictionTime {
			classes &^= 1 << budget.Watches
		}
		u.budget.SetUnsent(u.summarize(conns))
		owners, spared := stalledOwners(conns, u.budget.Needed()&classes)
		u.mu.Lock()
		u.spared = spared
		u.mu.Unlock()
		u.closeStalled(ctx, owners, classes)
	}
}

// SparedWatch returns an error while others wait for the memory of a stalled watch that may not be ended yet.
func (u *Tracker) SparedWatch() error {
	u.mu.Lock()
	defer u.mu.Unlock()
	if u.spared == "" {
		return nil
	}
	return fmt.Errorf("%s has stopped reading a watch that began with a replay", u.spared)
}

// usage is the memory that waits for a connection, or for all connections of an owner.
type usage struct {
	// watches has the sizes of watch responses. It overstates their memory, because they may share their values.
	watches int64
	others  int64
}

func (g usage) total() int64 { return g.watches + g.others }

// summarize describes the connections to the broker.
func (u *Tracker) summarize(conns []*clientConn) (summary budget.Unsent) {
	var stalled usage
	owners := map[budget.Party]usage{}
	for _, c := range conns {
		used := usageOf(c.answers())
		if !c.loopback && c.silence() >= pausedAfter {
			stalled = stalled.plus(used)
		}
		owner := c.owner()
		owners[owner] = owners[owner].plus(used)
	}
	summary.StalledBytes = u.memoryOf(stalled)
	for owner, used := range owners {
		if bytes := u.memoryOf(used); bytes > summary.OwnerBytes {
			summary.Owner = owner.String()
			summary.OwnerBytes = bytes
		}
	}
	return summary
}

func (g usage) plus(other usage) usage {
	return usage{watches: g.watches + other.watches, others: g.others + other.others}
}

// memoryOf estimates the memory behind an owner's usage.
func (u *Tracker) memoryOf(g usage) int64 {
	return g.others + min(g.watches, u.budget.Granted(budget.Watches))
}

// stalledOwner has the stalled readers of one user or host.
type stalledOwner struct {
	usage   usage
	readers []stalledReader // the largest is last
}

// stalledReader is a stalled connection or call.
type stalledReader struct {
	conn    *clientConn
	call    callRef // zero for the whole connection
	answers []*held
	usage   usage
}

// silence returns for how long the client has taken nothing.
func (r stalledReader) silence() time.Duration {
	return max(r.conn.silence(), r.conn.unreadFor(r.call.id))
}

// owes reports whether closing the reader would end a watch whose client might then skip events.
func (r stalledReader) owes() bool {
	if r.call.abortable == nil {
		return slices.ContainsFunc(r.conn.watchStreams(), watchOwes)
	}
	watch := r.answers[0].watch
	return watch != nil && watchOwes(watch)
}

func watchOwes(watch *budget.Handoff) bool {
	owes := watch.Owes.Load()
	return owes != nil && (*owes)()
}

// wanted returns the reader's memory that others are waiting for. needed are the classes that requests are short of.
func (r stalledReader) wanted(needed budget.Classes, byOtherConn bool) usage {
	var answers []*held
	for _, h := range r.answers {
		if needed.Contains(h.class) || h.response != nil && h.response.Awaited(byOtherConn) {
			answers = append(answers, h)
		}
	}
	return usageOf(answers)
}

// reclaimable returns the memory for which the reader may be closed now. If it is spared only because it owes a
// replay, spared is true.
func (r stalledReader) reclaimable(needed budget.Classes) (used usage, spared bool) {
	used = r.wanted(needed, false)
	switch silence := r.silence(); {
	case used.total() == 0 || silence < StalledAfter:
		return usage{}, false
	case !r.owes():
		return used, false
	case silence < OwingStalledAfter:
		return usage{}, true
	}
	used = r.wanted(needed, true) // its own connection would gain nothing
	return used, used.total() == 0
}

// closeStalled closes stalled readers for as long as others need their memory, of the given classes. Each is the largest
// of the owner that has the most, so many small readers weigh as much as one large one.
func (u *Tracker) closeStalled(ctx context.Context, owners []*stalledOwner, classes budget.Classes) {
	for len(owners) > 0 {
		o := slices.MaxFunc(owners, func(a, b *stalledOwner) int { return cmp.Compare(u.memoryOf(a.usage), u.memoryOf(b.usage)) })
		r := o.pop()
		if len(o.readers) == 0 {
			owners = slices.DeleteFunc(owners, func(other *stalledOwner) bool { return other == o })
		}
		// Earlier closes may have freed enough, and the client may have resumed meanwhile.
		used, _ := r.reclaimable(u.budget.Needed() & classes)
		if used.total() == 0 {
			continue
		}
		u.closeReader(r, used.total())
		if !clock.Sleep(ctx, closePause) {
			return
		}
	}
}

// closeReader ends only an unread stream if the server can do that, and otherwise the connection.
func (u *Tracker) closeReader(r stalledReader, bytes int64) {
	c := r.conn
	fields := []zap.Field{zap.Stringer("remote-addr", c.RemoteAddr()), zap.String("user", c.owner().User), zap.Int64("bytes", bytes)}
	if stream := r.call.abortable; stream != nil {
		u.log.Warn("ended a call whose client is not reading responses, to free memory for others", fields...)
		stream.Abort(errUnread)
		return
	}
	u.log.Warn("closed a connection whose client is not reading responses, to free memory for others", fields...)
	_ = c.Close()
}

// stalledOwners groups the stalled readers whose memory is needed. spared is the owner of one that has to stay, if any.
func stalledOwners(conns []*clientConn, needed budget.Classes) (all []*stalledOwner, spared string) {
	owners := map[budget.Party]*stalledOwner{}
	for _, c := range conns {
		for _, r := range c.stalledReaders() {
			var owes bool
			r.usage, owes = r.reclaimable(needed)
			if owes {
				spared = max(spared, c.owner().String()) // the same one each time
			}
			if r.usage.total() == 0 {
				continue
			}
			party := c.owner()
			o := owners[party]
			if o == nil {
				o = &stalledOwner{}
				owners[party] = o
			}
			o.usage = o.usage.plus(r.usage)
			o.readers = append(o.readers, r)
		}
	}
	for _, o := range owners {
		slices.SortFunc(o.readers, func(a, b stalledReader) int { return cmp.Compare(a.usage.total(), b.usage.total()) })
	}
	return slices.Collect(maps.Values(owners)), spared
}

// stalledReaders returns the stalled calls of a connection, so that its watches end only for their own memory. A stalled
// connection without watches is one reader, because its next calls would only stall too.
func (c *clientConn) stalledReaders() (readers []stalledReader) {
	if c.loopback {
		return nil
	}
	if c.silence() >= StalledAfter && len(c.watchStreams()) == 0 {
		return []stalledReader{{conn: c, answers: c.answers()}}
	}
	calls := map[uint32][]*held{}
	for _, h := range c.answers() {
		calls[h.call.id] = append(calls[h.call.id], h)
	}
	for _, answers := range calls {
		r := stalledReader{conn: c, call: answers[0].call, answers: answers}
		if r.silence() >= StalledAfter {
			readers = append(readers, r)
		}
	}
	return readers
}

// pop removes the owner's largest reader.
func (o *stalledOwner) pop() stalledReader {
	last := o.readers[len(o.readers)-1]
	o.readers = o.readers[:len(o.readers)-1]
	o.usage.watches -= last.usage.watches
	o.usage.others -= last.usage.others
	return last
}

// connections returns the connections with answers that wait.
func (u *Tracker) connections() []*clientConn {
	u.mu.Lock()
	defer u.mu.Unlock()
	return slices.Collect(maps.Keys(u.conns))
}

// Clients returns the clients with unsent responses, those with most bytes first.
func (u *Tracker) Clients() (all []*pontoonpb.MemoryClient) {
	for _, c := range u.connections() {
		if bytes := usageOf(c.answers()).total(); bytes > 0 {
			all = append(all, &pontoonpb.MemoryClient{
				Address: c.RemoteAddr().String(), Unsent: bytes, StalledMs: c.silence().Milliseconds(),
			})
		}
	}
	slices.SortFunc(all, func(a, b *pontoonpb.MemoryClient) int { return cmp.Compare(b.Unsent, a.Unsent) })
	return all
}
