// Package early tracks a leader's early entries, and holds back the log writes and appends that would put an unproven
// one on a disk.
//
// An early entry is proposed before its proof is complete: the proof that the sequencer that numbered it had
// not been deposed. One vouch is missing, and a follower's node can give it:
//
//	leader                                   follower
//	  │ appends in memory, holds its write     │
//	  │── append, stamped (term, voter) ──────►│ vouches and stores the entry, or drops the message
//	  │ has the proof, writes                  │
//	  │◄─ acknowledgement ─────────────────────│
//
// A later leader cannot tell an early entry from any other. So no disk may ever hold an unproven entry, and
// then elections, apply and snapshots need not know of them. Three rules ensure that:
//
//  1. An append that reaches an unproven entry is stamped, or waits for the proof (Route). Its receiver drops it
//     unless it vouches.
//  2. The leader holds all its log writes, in order, from the first unproven entry on (Hold).
//  3. If a proof fails, or the leader's term ends first, the replica reloads from its disk (multiraft/reload.go).
package early

import (
	"math"
	"slices"
	"sync/atomic"

	"github.com/pontoon-kv/pontoon/proto/ids"
	"go.etcd.io/raft/v3/raftpb"
)

// Stamp says what a proof still lacks.
type Stamp struct {
	// Term is the sequencer's term in the placement group.
	Term uint64
	// Voters are replicas of the placement group. The vouch of any one of them completes the proof.
	Voters []ids.ReplicaDesc
}

// Voucher returns the placement replica on a node that can complete the proof, or 0.
func Voucher(s Stamp, node ids.NodeID) ids.ReplicaID {
	for _, v := range s.Voters {
		if v.Node == node {
			return v.Replica
		}
	}
	return 0
}

// Entry is an early entry.
type Entry struct {
	index          uint64
	stamp          Stamp
	proven, failed atomic.Bool
}

// Resolve records the outcome of the entry's proof. Any goroutine may call it.
func (u *Entry) Resolve(proven bool) {
	u.proven.Store(proven)
	u.failed.Store(!proven)
}

// Write is a write to the leader's log.
type Write interface {
	// LastIndex returns the index of the write's last entry, or 0 if it has none.
	LastIndex() uint64
}

// Entries is a leader's state while it has unproven entries. It is not safe for concurrent use.
type Entries[W Write] struct {
	// Term is the term in which the replica leads.
	Term uint64

	unproven []*Entry          // in log order
	held     []W               // in order
	parked   []*raftpb.Message // appends for replicas that cannot vouch, in order
}

// Add records an entry that was just proposed.
func (e *Entries[W]) Add(index uint64, s Stamp) *Entry {
	u := &Entry{index: index, stamp: s}
	e.unproven = append(e.unproven, u)
	return u
}

// first returns the index of the first unproven entry, or math.MaxUint64.
func (e *Entries[W]) first() uint64 {
	if len(e.unproven) == 0 {
		return math.MaxUint64
	}
	return e.unproven[0].index
}

// SameTerm reports whether one sequencer term has numbered all unproven entries. A vouch for a later term says
// nothing about an earlier one. e may be nil.
func (e *Entries[W]) SameTerm(term uint64) bool {
	return e == nil || !slices.ContainsFunc(e.unproven, func(u *Entry) bool { return u.stamp.Term != term })
}

// Hold keeps a write if it has an unproven entry or follows one, and reports whether it did. e may be nil.
func (e *Entries[W]) Hold(w W) bool {
	if e == nil || len(e.held) == 0 && w.LastIndex() < e.first() {
		return false
	}
	e.held = append(e.held, w)
	return true
}

// Held returns the writes that are held, in order. e may be nil.
func (e *Entries[W]) Held() []W {
	if e == nil {
		return nil
	}
	return e.held
}

// Release passes on the writes whose entries are now proven, in order.
func (e *Entries[W]) Release(write func(W)) {
	for len(e.unproven) > 0 && e.unproven[0].proven.Load() {
		e.unproven = e.unproven[1:]
	}
	n := 0
	for ; n < len(e.held) && e.held[n].LastIndex() < e.first(); n++ {
		write(e.held[n])
	}
	e.held = slices.Delete(e.held, 0, n)
}

// Acknowledged records that a follower has stored the log up to an index. A follower stores only proven entries, so
// that is a proof too.
func (e *Entries[W]) Acknowledged(index uint64) {
	for len(e.unproven) > 0 && e.unproven[0].index <= index {
		e.unproven = e.unproven[1:]
	}
}

// Unproven reports whether any entry still needs its proof.
func (e *Entries[W]) Unproven() bool { return len(e.unproven) > 0 }

// Failed reports whether the proof of the first unproven entry has failed.
func (e *Entries[W]) Failed() bool { return e.Unproven() && e.unproven[0].failed.Load() }

// Done reports whether all entries are proven and all writes released.
func (e *Entries[W]) Done() bool { return len(e.unproven) == 0 && len(e.held) == 0 }

// Route decides about an append to a follower on the given node. One that reaches an unproven entry gets the stamp of
// the last such entry, whose proof covers the earlier ones: voter must vouch for the sequencer's term. voter is 0 if
// the append needs no stamp. If the follower cannot vouch, Route parks the append and all later ones to it.
func (e *Entries[W]) Route(m *raftpb.Message, node ids.NodeID) (voter ids.ReplicaID, term uint64, parked bool) {
	wait := slices.ContainsFunc(e.parked, func(p *raftpb.Message) bool { return p.GetTo() == m.GetTo() })
	if !wait && m.GetIndex()+uint64(len(m.GetEntries())) >= e.first() {
		s := e.unproven[len(e.unproven)-1].stamp
		voter, term = Voucher(s, node), s.Term
		wait = voter == 0 || !e.SameTerm(s.Term)
	}
	if wait {
		e.parked = append(e.parked, m)
		return 0, 0, true
	}
	return voter, term, false
}

// TakeParked returns the parked appends, in order. The caller routes them again.
func (e *Entries[W]) TakeParked() (parked []*raftpb.Message) {
	parked, e.parked = e.parked, nil
	return parked
}
