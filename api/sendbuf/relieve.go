package sendbuf

import (
	"cmp"
	"context"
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
	// RelieveEvery is the interval at which Relieve looks for stalled clients.
	RelieveEvery = time.Second / 2
	// pausedAfter is when the broker learns that a client is not reading. That must be before the shortest wait for
	// memory, of a second, is over.
	pausedAfter = RelieveEvery / 2
	// closePause lets the handlers of a closed connection release their memory, so that no more are closed than needed.
	closePause = time.Millisecond
)

// Relieve frees the memory of clients that do not read, while others need it. It first drops the blocks of lists,
// which can be read again. If that is not enough, it closes stalled connections and unread streams. It runs until ctx is
// done.
func (u *Tracker) Relieve(ctx context.Context) {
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
		u.budget.SetUnsent(u.summarize(conns))
		u.closeStalled(ctx, conns)
	}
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
	owners := map[budget.Party]usage{}
	for _, c := range conns {
		used := usageOf(c.answers(), budget.AllClasses)
		if !c.loopback && c.silence() >= pausedAfter {
			summary.StalledBytes += used.others
		}
		owner := c.owner()
		owners[owner] = owners[owner].plus(used)
	}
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

// stalledReader is a stalled connection, or an unread stream of an active one.
type stalledReader struct {
	conn    *clientConn
	call    callRef // zero for the whole connection
	answers []*held
	usage   usage
}

// resumed reports whether the client has taken something since it was found to be stalled.
func (r stalledReader) resumed() bool {
	if r.call.id != 0 {
		return !r.conn.unread(r.call.id)
	}
	return r.conn.silence() < StalledAfter
}

// closeStalled closes stalled readers for as long as others need their memory. Each is the largest of the owner
// that has the most, so many small readers weigh as much as one large one.
func (u *Tracker) closeStalled(ctx context.Context, conns []*clientConn) {
	needed := u.budget.Needed()
	if needed == 0 {
		return
	}
	owners := stalledOwners(conns, needed)
	for len(owners) > 0 {
		o := slices.MaxFunc(owners, func(a, b *stalledOwner) int { return cmp.Compare(u.memoryOf(a.usage), u.memoryOf(b.usage)) })
		r := o.pop()
		if len(o.readers) == 0 {
			owners = slices.DeleteFunc(owners, func(other *stalledOwner) bool { return other == o })
		}
		// Earlier closes may have freed enough, and the client may have resumed meanwhile.
		bytes := usageOf(r.answers, u.budget.Needed()).total()
		if bytes == 0 || r.resumed() {
			continue
		}
		u.closeReader(r, bytes)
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

// stalledOwners groups the stalled readers that hold memory of the given classes.
func stalledOwners(conns []*clientConn, classes budget.Classes) []*stalledOwner {
	owners := map[budget.Party]*stalledOwner{}
	for _, c := range conns {
		for _, r := range c.stalledReaders() {
			r.usage = usageOf(r.answers, classes)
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
	return slices.Collect(maps.Values(owners))
}

// stalledReaders returns the connection if it is stalled, and otherwise its unread streams.
func (c *clientConn) stalledReaders() (readers []stalledReader) {
	if c.loopback {
		return nil
	}
	if c.silence() >= StalledAfter {
		return []stalledReader{{conn: c, answers: c.answers()}}
	}
	for _, answers := range c.unreadStreams() {
		readers = append(readers, stalledReader{conn: c, call: answers[0].call, answers: answers})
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
		if bytes := usageOf(c.answers(), budget.AllClasses).total(); bytes > 0 {
			all = append(all, &pontoonpb.MemoryClient{
				Address: c.RemoteAddr().String(), Unsent: bytes, StalledMs: c.silence().Milliseconds(),
			})
		}
	}
	slices.SortFunc(all, func(a, b *pontoonpb.MemoryClient) int { return cmp.Compare(b.Unsent, a.Unsent) })
	return all
}
