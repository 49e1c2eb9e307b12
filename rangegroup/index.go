package rangegroup

import (
	"bytes"
	"cmp"

	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/tidwall/btree"
)

// startIndex orders the replicas of a node by their first key. A range keeps that key for life, so the index
// changes only when a replica comes or goes.
type startIndex = *btree.BTreeG[replicaStart]

type replicaStart struct {
	key     []byte
	id      ids.RangeID
	replica *Replica
}

func newStartIndex() startIndex {
	return btree.NewBTreeGOptions(func(a, b replicaStart) bool {
		return cmp.Or(bytes.Compare(a.key, b.key), cmp.Compare(a.id, b.id)) < 0
	}, btree.Options{NoLocks: true})
}

func startOf(r *Replica) replicaStart { return replicaStart{r.shared.Load().desc.Span.Start, r.id, r} }

// addLocked adds a replica to the host's map and index.
func (h *Host) addLocked(r *Replica) {
	h.mu.replicas[r.id] = r
	h.mu.byStart.Set(startOf(r))
}

// around returns the last replica that starts before a span, and those that start in it, in key order.
//
// If any replica that starts before the span overlaps it, that last one does too. Replicas overlap each other
// only while a split or a merge is being applied, and then the inner ones extend to the end of the outer one.
func (h *Host) around(span ids.Span) (rs []*Replica) {
	h.mu.RLock()
	defer h.mu.RUnlock()
	first := replicaStart{key: span.Start} // ID 0 sorts before all replicas with this start
	h.mu.byStart.Descend(first, func(s replicaStart) bool {
		rs = append(rs, s.replica)
		return false
	})
	h.mu.byStart.Ascend(first, func(s replicaStart) bool {
		inside := bytes.Compare(s.key, span.End) < 0
		if inside {
			rs = append(rs, s.replica)
		}
		return inside
	})
	return rs
}
