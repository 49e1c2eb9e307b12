package rangegroup

import (
	"sync/atomic"

	"github.com/pontoon-kv/pontoon/internal/observe/cost"
	"github.com/pontoon-kv/pontoon/internal/observe/heat"
	"github.com/pontoon-kv/pontoon/multiraft"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/rangegroup/internal/leasestate"
)

// Status is one replica as its node sees it.
type Status struct {
	Descriptor  *ids.Descriptor
	Raft        multiraft.Status
	Leader      ids.NodeID   // 0: unknown
	Resolved    ids.Revision // newest usable claim; 0: none yet
	MaxRevision ids.Revision // greatest applied revision
	GCFloor     ids.Revision
	// Counted since the replica was opened on this node.
	Writes, Reads, WriteBytes, ReadBytes int64
	Work                                 int64 // see package cost
	// Leases is the number of lease records in the range. Only a serving leader knows it, and sets LeasesKnown.
	Leases      int64
	LeasesKnown bool
	// LeasedBytes estimates the size of the range's index of leased keys. It is -1 until a leader has loaded it.
	LeasedBytes int64
}

// load counts what a replica did since it was opened.
type load struct {
	writes, reads, writeBytes heat.Counter
	work, readBytes           atomic.Int64
	maxRevision               atomic.Int64
	leases, leasedBytes       atomic.Int64
	leasesByUser              atomic.Pointer[leasestate.Counts] // nil unless it is a serving leader
	collected                 atomic.Int64                      // up to which floor versions were removed
	// diverted counts the reads that followers have served in this leader's place. Only leaders report to placement, which
	// would otherwise take a busy range for idle. Heat is collected from all replicas, so it leaves them out.
	diverted atomic.Int64
}

// Status returns one local replica's status.
func (h *Host) Status(id ids.RangeID) (Status, bool) {
	r := h.replicas.Get(id)
	if r == nil {
		return Status{}, false
	}
	return r.status(), true
}

// Statuses returns the status of every local replica, in no particular order.
func (h *Host) Statuses() []Status {
	rs := h.replicas.All()
	out := make([]Status, 0, len(rs))
	for _, r := range rs {
		out = append(out, r.status())
	}
	return out
}

func (r *Replica) status() Status {
	s := r.shared.Load()
	leasesKnown := r.load.leasesByUser.Load() != nil // before the number, which a new leader stores first
	st := Status{
		Descriptor: s.desc, Raft: r.raft(), GCFloor: s.gcFloor,
		MaxRevision: ids.Revision(r.load.maxRevision.Load()),
		Writes:      r.load.writes.Load(), Reads: r.load.reads.Load(), Work: r.load.work.Load(),
		WriteBytes: r.load.writeBytes.Load(), ReadBytes: r.load.readBytes.Load(), Leases: r.load.leases.Load(),
		LeasedBytes: r.load.leasedBytes.Load(), LeasesKnown: leasesKnown,
	}
	diverted := r.load.diverted.Load()
	st.Reads, st.Work = st.Reads+diverted, st.Work+diverted*cost.Request
	st.Leader, _ = s.desc.NodeOf(st.Raft.Leader)
	if c, ok := r.claims.newest(); ok {
		st.Resolved = c.Revision
	}
	return st
}

// Usage is what a replica holds on this node.
type Usage struct {
	Bytes uint64 // see DataSize
	Keys  int64  // live keys at the newest resolved revision; exact
	// Stored says that Keys comes from the statistics, so it is set even if no count was requested.
	Stored bool
}

// Size returns an estimate of the disk space that a local replica takes. It leaves out what is only in memory
// yet.
func (h *Host) Size(id ids.RangeID) uint64 {
	r := h.replicas.Get(id)
	if r == nil {
		return 0
	}
	n, err := h.engine.SpanBytes(r.shared.Load().desc.Span)
	if err != nil {
		return 0
	}
	return n
}

// Usage measures a local replica. Counting keys reads all of them if its statistics are not known yet.
func (h *Host) Usage(id ids.RangeID, countKeys bool) (_ Usage, err error) {
	r := h.replicas.Get(id)
	if r == nil {
		return Usage{}, &ids.WrongRangeError{Range: id}
	}
	span := r.shared.Load().desc.Span
	u := Usage{Bytes: h.DataSize(id).Bytes}
	if !ids.UserSpace.Covers(span) {
		return u, nil
	}
	if t := r.stats.table.Load(); t != nil {
		if total, known := t.Total(); known {
			u.Keys, u.Stored = total.Keys, true
			return u, nil
		}
	}
	if !countKeys {
		return u, nil
	}
	view := h.engine.View()
	defer view.Close()
	u.Keys, err = view.Count(span, ids.Revision(1<<62))
	return u, err
}
