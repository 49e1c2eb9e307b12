package rangegroup

import (
	"bytes"
	"cmp"
	"errors"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/rangegroup/logentry"
	"github.com/pontoon-kv/pontoon/storage"
	"github.com/pontoon-kv/pontoon/storage/kvevent"
	"go.etcd.io/raft/v3/raftpb"
)

// A feed tells subscribers what a replica applies:
//
//	Raft ──entries──► applyTogether: write batch, commit, then ──► feeds.deliver ──► each FeedSink
//
// Entries are only decoded if there are subscribers. A subscriber first reads all versions as of the index at
// which its subscription began, then takes the batches. It then has everything, because the batches are those
// of all greater indices.

// These aliases re-export the event types of package kvevent.
type (
	Event          = kvevent.Event
	FeedBatch      = kvevent.Batch
	CompactedError = kvevent.CompactedError
)

// FeedSink takes what a subscription delivers. Its methods are called one at a time and in order, mostly on
// the range's worker. They must not block, and must not call the subscription or the host.
type FeedSink interface {
	Batch(b FeedBatch)
	// Appended is a hint that the replica has appended entries up to a revision. They are not committed yet.
	Appended(rev ids.Revision)
	// Led says which node has the range's leader, whenever that changes; 0: unknown.
	Led(by ids.NodeID)
	// Ended says that the subscription is over. Nothing comes after it.
	Ended(err error)
}

// errFeedOverflow ends a subscription that would have to deliver too many events at once to hold them in
// memory.
var errFeedOverflow = errors.New("one entry deletes more keys than a feed delivers")

// spanDeleteEventsMax and spanDeleteBytesMax bound the tombstones of one entry that a feed delivers, and their keys.
// Leaders keep their entries below both, but those of earlier releases do not.
const (
	spanDeleteEventsMax = 32768
	spanDeleteBytesMax  = 4 << 20
)

// feeds are the subscriptions to one replica.
type feeds struct {
	mu struct {
		sync.Mutex
		index  uint64 // the log index up to which entries are applied and delivered to all subscribers
		leader ids.NodeID
		subs   []*FeedSink
		closed error // why new subscriptions are refused; nil: they are not
	}
	// watchedUntil is a time on the node's clock. Until then, another node wants to hear of commits promptly.
	watchedUntil atomic.Int64
}

// Subscribe makes the local replica of a range tell the sink everything that it applies from now on. These
// are all batches with a greater index than the one returned. The replica must have the range as it is in
// generation gen.
//
// The sink may be called before Subscribe returns. cancel ends the subscription, and returns when no call to
// the sink is under way. The sink must not call it.
func (h *Host) Subscribe(id ids.RangeID, gen ids.Generation, sink FeedSink) (index uint64, cancel func(), err error) {
	r := h.replicas.Get(id)
	if r == nil {
		return 0, nil, &ids.WrongRangeError{Range: id}
	}
	f := &r.feeds
	f.mu.Lock()
	defer f.mu.Unlock()
	if s := r.shared.Load(); s.gone || s.desc.Generation != gen {
		return 0, nil, r.wrongRangeShared()
	}
	if r.quarantined.Load() {
		return 0, nil, r.errQuarantined()
	}
	if err := cmp.Or(f.mu.closed, checkLeaving(r.shared.Load().desc, r.replica)); err != nil {
		return 0, nil, err
	}
	f.ledLocked(r.leaderNode(r.raft()))
	own := &sink
	f.mu.subs = append(f.mu.subs, own)
	sink.Led(f.mu.leader)
	return f.mu.index, func() { f.leave(own) }, nil
}

// checkLeaving returns an error if a replica is about to be removed. It may never get the entry that removes it, and
// its subscribers would then wait for an election timeout.
func checkLeaving(d *ids.Descriptor, replica ids.ReplicaID) error {
	if slices.ContainsFunc(d.Replicas, func(x ids.ReplicaDesc) bool { return x.Replica == replica && x.Leaving }) {
		return &ids.UnavailableError{Range: d.ID, Reason: "the replica is being removed"}
	}
	return nil
}

func (f *feeds) leave(own *FeedSink) {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.mu.subs = slices.DeleteFunc(f.mu.subs, func(s *FeedSink) bool { return s == own })
}

func (f *feeds) hasSubscribers() bool {
	f.mu.Lock()
	defer f.mu.Unlock()
	return len(f.mu.subs) > 0
}

// led tells the subscribers of a new leader.
func (f *feeds) led(by ids.NodeID) {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.ledLocked(by)
}

func (f *feeds) ledLocked(by ids.NodeID) {
	if by == f.mu.leader {
		return
	}
	f.mu.leader = by
	for _, s := range f.mu.subs {
		(*s).Led(by)
	}
}

// end ends all subscriptions. New ones may begin at an applied index, unless forGood is set.
func (f *feeds) end(err error, index uint64, forGood bool) {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.mu.index = index
	if forGood {
		f.mu.closed = err
	}
	f.endLocked(err)
}

func (f *feeds) endLocked(err error) {
	subs := f.mu.subs
	f.mu.subs = nil
	for _, s := range subs {
		(*s).Ended(err)
	}
}

// deliver sends applied entries to the subscribers.
func (f *feeds) deliver(r *Replica, entries []*raftpb.Entry, resolved ids.Revision) {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.mu.index = entries[len(entries)-1].GetIndex()
	if len(f.mu.subs) == 0 {
		return
	}
	events, err := decodeEvents(r.host.engine, entries)
	if err != nil {
		f.endLocked(err)
		return
	}
	r.host.metrics.feedEvents.Add(float64(len(events)))
	b := FeedBatch{Index: f.mu.index, Events: events, Resolved: resolved}
	for _, s := range f.mu.subs {
		(*s).Batch(b)
	}
}

// Appended reports the greatest revision in newly appended entries to the subscribers. The
// entries are not committed, and may still be overwritten.
func (m machine) Appended(entries []*raftpb.Entry) {
	f := &m.r.feeds
	f.mu.Lock()
	defer f.mu.Unlock()
	if len(f.mu.subs) == 0 {
		return
	}
	var rev ids.Revision
	for _, e := range entries {
		if len(e.GetData()) == 0 || solitary(e) {
			continue
		}
		if h, _, err := logentry.Decode(e.GetData()); err == nil && h.Kind != logentry.Floor {
			rev = max(rev, h.Last, h.TxnLast)
		}
	}
	if rev == 0 {
		return
	}
	for _, s := range f.mu.subs {
		(*s).Appended(rev)
	}
}

// decodeEvents decodes what entries wrote. Values alias the entries; keys have a buffer of their own.
func decodeEvents(engine *storage.Engine, entries []*raftpb.Entry) ([]*Event, error) {
	var all []*Event
	var keys []byte
	add := func(key []byte, v *storage.Version) error {
		if cap(keys)-len(keys) < len(key) {
			keys = make([]byte, 0, max(len(key), min(4096, max(64, 2*cap(keys)))))
		}
		at := len(keys)
		keys = append(keys, key...)
		all = append(all, &Event{
			Key: keys[at:len(keys):len(keys)], Rev: v.Mod, Op: v.Op, Create: v.Create, Version: v.Version, Lease: v.Lease,
			Tombstone: v.Tombstone, Replaced: v.Replaced, Value: v.Value,
		})
		return nil
	}
	for _, e := range entries {
		if len(e.GetData()) == 0 || solitary(e) || logentry.Kind(e.GetData()[0]) == logentry.Floor {
			continue
		}
		h, writes, err := logentry.Decode(e.GetData())
		if err == nil {
			err = storage.DecodeWrites(writes, add)
		}
		if err == nil && len(h.Deletes) > 0 {
			err = spanTombstones(engine, h.Deletes, add)
		}
		if err != nil {
			return nil, err
		}
	}
	if !slices.IsSortedFunc(all, compareEvents) {
		slices.SortStableFunc(all, compareEvents)
	}
	return lasting(all), nil
}

// lasting removes the versions of a key that a later write in the same revision has overwritten. The log may
// have such entries from a cluster that lacked the feature "replaced". The engine does not store these versions, so
// readers of history do not see them either.
func lasting(all []*Event) []*Event {
	var replaced map[*Event]bool
	for from, to := 0, 0; from < len(all); from = to {
		for to = from + 1; to < len(all) && all[to].Rev == all[from].Rev; to++ {
		}
		if to-from == 1 {
			continue
		}
		byKey := slices.Clone(all[from:to])
		slices.SortStableFunc(byKey, func(a, b *Event) int { return bytes.Compare(a.Key, b.Key) })
		for i, ev := range byKey[1:] {
			if bytes.Equal(ev.Key, byKey[i].Key) && !byKey[i].Replaced {
				if replaced == nil {
					replaced = map[*Event]bool{}
				}
				replaced[byKey[i]] = true
			}
		}
	}
	if replaced == nil {
		return all
	}
	return slices.DeleteFunc(all, func(ev *Event) bool { return replaced[ev] })
}

func compareEvents(a, b *Event) int {
	return cmp.Or(cmp.Compare(a.Rev, b.Rev), cmp.Compare(a.Op, b.Op), bytes.Compare(a.Key, b.Key))
}

// spanTombstones finds the tombstones in the spans that an entry deleted. Only the engine knows which keys lived
// there.
func spanTombstones(
	engine *storage.Engine, deletes []storage.SpanDelete, add func([]byte, *storage.Version) error,
) error {
	view := engine.View()
	defer view.Close()
	n, size := 0, 0
	fits := func() bool { return n <= spanDeleteEventsMax && size <= spanDeleteBytesMax }
	for _, d := range deletes {
		before := n
		err := view.Versions(d.Span, d.At-1, d.At, func(key []byte, v *storage.Version) bool {
			if v.Op < d.Op {
				return true // this tombstone belongs to another deletion
			}
			n, size = n+1, size+len(key)
			_ = add(key, v)
			return fits() && int64(n-before) != d.Limit
		})
		if err != nil {
			return err
		}
		if !fits() {
			return errFeedOverflow
		}
	}
	return nil
}

// Watched makes the leaders of ranges, as far as they are on this node, tell the other replicas of commits
// without delay for a while. It is called because another replica has subscribers. Otherwise a follower
// learns of a commit with the next entries, or with the next heartbeat.
func (h *Host) Watched(ranges []ids.RangeID, d time.Duration) {
	now := h.clock.Now()
	for _, id := range ranges {
		r := h.replicas.Get(id)
		if r == nil {
			continue
		}
		if old := r.feeds.watchedUntil.Swap(int64(now + d)); time.Duration(old) > now {
			continue
		}
		turn, _ := r.inbox.push(event{run: func(r *Replica) {
			if g := r.group.Load(); g != nil && r.lead != nil && r.lead.pipeline != nil {
				(*g).TellCommit(r.lead.pipeline.Last())
			}
		}})
		if turn {
			r.schedule()
		}
	}
}

// watched reports whether another node wants to hear of commits promptly.
func (r *Replica) watched() bool {
	until := r.feeds.watchedUntil.Load()
	return until != 0 && time.Duration(until) > r.host.clock.Now()
}
