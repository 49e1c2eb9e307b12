package recovery

import (
	"cmp"
	"errors"
	"fmt"
	"math"
	"slices"

	"github.com/pontoon-kv/pontoon/placement/catalog"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	"github.com/pontoon-kv/pontoon/rangegroup/logentry"
	"github.com/pontoon-kv/pontoon/storage"
	"go.etcd.io/raft/v3/raftpb"
	"google.golang.org/protobuf/proto"
)

// Replica is the stored state of a replica, as far as the plan depends on it.
type Replica struct {
	Node             ids.NodeID
	ID               ids.ReplicaID
	Desc             *ids.Descriptor
	Voters, Outgoing []uint64        // Outgoing is set in a joint configuration
	Last             storage.EntryID // the last entry of its log
	Applied          uint64
	MaxRevision      ids.Revision
	Mark             ids.Revision // see storage.Applied
	AuthFence        uint64       // likewise
	GCFloor          ids.Revision
	Quarantined      bool // it was found inconsistent with the other replicas
}

// HasTail reports whether the log has entries that are not applied.
func (r *Replica) HasTail() bool { return r.Applied < r.Last.Index }

// compareLogs orders replicas as a Raft election does. Ties go to a voter, and then to the lowest node id.
func compareLogs(a, b *Replica) int {
	return cmp.Or(cmp.Compare(a.Last.Term, b.Last.Term), cmp.Compare(a.Last.Index, b.Last.Index),
		cmp.Compare(a.votes(), b.votes()), cmp.Compare(b.Node, a.Node))
}

func (r *Replica) votes() int {
	if slices.Contains(r.Voters, uint64(r.ID)) {
		return 1
	}
	return 0
}

// Scan returns the replicas in a node's engines, which may be in use.
func Scan(node ids.NodeID, engines ...*storage.Engine) (out []*Replica, err error) {
	for _, e := range engines {
		states, err := e.Ranges()
		if err != nil {
			return nil, err
		}
		for _, s := range states {
			r, err := describe(e, node, &s)
			if err != nil { // a running replica may have truncated its log, or be gone
				var there bool
				if s, there, err = e.Range(s.Descriptor.ID); err == nil && !there {
					continue
				} else if err == nil {
					r, err = describe(e, node, &s)
				}
			}
			if err != nil {
				return nil, err
			}
			out = append(out, r)
		}
	}
	return out, nil
}

func describe(e *storage.Engine, node ids.NodeID, s *storage.RangeState) (r *Replica, err error) {
	r = &Replica{
		Node: node, ID: s.Replica, Desc: s.Descriptor, Applied: s.Applied.Index,
		Voters: s.ConfState.GetVoters(), Outgoing: s.ConfState.GetVotersOutgoing(),
		Last:        storage.EntryID{Term: s.Applied.Term, Index: s.Last},
		MaxRevision: s.Applied.MaxRevision, Mark: s.Applied.Mark, AuthFence: s.Applied.AuthFence, GCFloor: s.Applied.GCFloor,
	}
	if r.Quarantined, err = e.Quarantined(s.Descriptor.ID, s.Replica); err == nil && r.HasTail() {
		r.Last.Term, err = e.Term(s.Descriptor.ID, s.Last)
	}
	return r, err
}

// Content is what a replica has, for the operator.
type Content struct {
	// Final is a revision at or below which no write is missing. Last is the newest write.
	Final, Last ids.Revision
	// Mark and AuthFence are those of storage.Applied, once the whole log is applied.
	Mark      ids.Revision
	AuthFence uint64
	Undecided int // cross-range transactions that hold locks
	Leases    int
}

// Inspect returns the content of a replica of a system or user range.
func Inspect(e *storage.Engine, id ids.RangeID) (c Content, err error) {
	s, there, err := e.Range(id)
	if err != nil || !there {
		return c, cmp.Or(err, errChanged)
	}
	view, span := e.View(), s.Descriptor.Span
	defer view.Close()
	if !ids.UserSpace.Covers(span) {
		err = view.ScanSystem(span, func(key, _ []byte) bool {
			if _, start, ok := ids.ParseLeaseKey(key); ok && start == nil {
				c.Leases++
			}
			return true
		})
		return c, err
	}
	// Writes arrive in revision order, except those of transactions that hold locks.
	c.Last = s.Applied.MaxRevision
	c.Mark = s.Applied.Mark
	c.AuthFence = s.Applied.AuthFence
	c.Final, c.Undecided, err = BelowLocks(view, span, c.Last)
	leases, scanErr := scanLeases(view, span)
	err = errors.Join(err, scanErr)
	c.Leases = len(leases)
	err = errors.Join(err, c.addLog(e, &s))
	return c, err
}

// BelowLocks lowers a revision until no transaction with locks in a span can commit at or below it, and counts these transactions.
func BelowLocks(view *storage.View, span ids.Span, rev ids.Revision) (_ ids.Revision, locks int, err error) {
	var corrupt error
	err = view.ScanKeyed(storage.KeyedLock, span, func(_, _, value []byte) bool {
		var lock pontoonpb.PreparedRecord
		corrupt = proto.Unmarshal(value, &lock)
		locks, rev = locks+1, min(rev, ids.Revision(lock.Floor))
		return corrupt == nil
	})
	return rev, locks, errors.Join(err, corrupt)
}

// addLog adds what the log proves. Entries after a pending split or merge say nothing about the present span.
func (c *Content) addLog(e *storage.Engine, s *storage.RangeState) error {
	sameSpan := true
	return eachEntry(e, s, s.Applied.Index+1, func(ent *raftpb.Entry) error {
		if ent.GetType() != raftpb.EntryNormal || len(ent.GetData()) == 0 {
			return nil
		}
		switch kind := logentry.Kind(ent.GetData()[0]); {
		case kind == logentry.Change:
			sameSpan = false
			c.Mark = c.Last // it may be a split
		case kind == logentry.Floor:
			h, _, err := logentry.Decode(ent.GetData())
			c.AuthFence = max(c.AuthFence, h.AuthFence())
			return err
		case kind == logentry.Writes, kind.Steps():
			h, writes, err := logentry.Decode(ent.GetData())
			if err != nil {
				return err
			}
			if c.Last = max(c.Last, h.Last, h.TxnLast); sameSpan {
				c.Final = max(c.Final, h.Resolved)
			}
			mark, err := h.Mark(writes)
			c.Mark = max(c.Mark, mark)
			return err
		}
		return nil
	})
}

// entriesBytesMax limits the log entries that are in memory at once.
const entriesBytesMax = 16 << 20

func eachEntry(e *storage.Engine, s *storage.RangeState, from uint64, fn func(*raftpb.Entry) error) error {
	for from <= s.Last {
		entries, err := e.Entries(s.Descriptor.ID, from, s.Last+1, entriesBytesMax)
		if err != nil || len(entries) == 0 {
			return fmt.Errorf("failed to read the log of range %d: %w", s.Descriptor.ID, cmp.Or(err, errChanged))
		}
		for _, ent := range entries {
			if err := fn(ent); err != nil {
				return err
			}
		}
		from += uint64(len(entries))
	}
	return nil
}

// ReadCatalog returns the catalog of a placement replica as it is after applying its whole log, and the records that
// the unapplied entries change. Configuration changes are skipped, because a rebuild replaces the configuration.
func ReadCatalog(e *storage.Engine) (k *catalog.Catalog, changed []catalog.Record, err error) {
	return ReadCatalogAt(e, math.MaxUint64)
}

// ReadCatalogAt is ReadCatalog without the unapplied entries after an index.
func ReadCatalogAt(e *storage.Engine, index uint64) (k *catalog.Catalog, changed []catalog.Record, err error) {
	s, there, err := e.Range(ids.PlacementRange)
	if err != nil || !there {
		return nil, nil, cmp.Or(err, errChanged)
	}
	s.Last = min(s.Last, index)
	view, loader := e.View(), catalog.NewLoader()
	defer view.Close()
	var corrupt error
	err = view.ScanSystem(ids.SystemSpan, func(key, value []byte) bool {
		corrupt = loader.Add(key, value)
		return corrupt == nil
	})
	if err = errors.Join(err, corrupt); err != nil {
		return nil, nil, err
	}
	k = loader.Catalog()
	err = eachEntry(e, &s, s.Applied.Index+1, func(ent *raftpb.Entry) error {
		if ent.GetType() != raftpb.EntryNormal || len(ent.GetData()) == 0 {
			return nil
		}
		c, err := catalog.DecodeCommand(ent.GetData())
		if err == nil {
			_, records := k.Apply(c)
			changed = append(changed, records...)
		}
		return err
	})
	return k, changed, err
}
