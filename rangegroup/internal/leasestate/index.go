// Package leasestate is what a range leader keeps in memory about leases. A range with user keys has Attachments, the
// leases that its keys are attached to, and Waits, the requests that wait to attach one. A lease range has Records,
// the leases themselves and their timers. Only the worker that runs the range may use them.
package leasestate

import (
	"iter"
	"slices"

	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/tidwall/btree"
)

// Name identifies a lease. The ID alone does not, because it can be granted again.
type Name struct {
	ID          int64
	Incarnation uint64
}

// Index is a copy of the engine's lease index, sorted by lease, so that the cost of a query does not grow with the
// size of a lease. It holds only applied attachments. The zero value is empty. It is not safe for concurrent use.
type Index struct {
	// An ID has several incarnations only while the revocation of an earlier one is in progress.
	leases map[int64][]*keySet
	// keys is the number of attached keys, and keyBytes their total length.
	keys, keyBytes int64
}

type keySet struct {
	incarnation uint64
	tree        any // hidden from importers, as package ordered explains; an interface would make lookups allocate
}

// noKeys is never changed.
var noKeys = newKeySet(0)

func newKeySet(incarnation uint64) *keySet { return &keySet{incarnation, new(btree.Set[string])} }

func treeOf(s *keySet) *btree.Set[string] { return s.tree.(*btree.Set[string]) }

// find returns the keys of a lease, or nil.
func (x *Index) find(n Name) *keySet {
	for _, s := range x.leases[n.ID] {
		if s.incarnation == n.Incarnation {
			return s
		}
	}
	return nil
}

// Attach adds a key to a lease. The caller detaches it from its previous lease first.
func (x *Index) Attach(n Name, key []byte) {
	s := x.find(n)
	if s == nil {
		if x.leases == nil {
			x.leases = make(map[int64][]*keySet)
		}
		s = newKeySet(n.Incarnation)
		x.leases[n.ID] = append(x.leases[n.ID], s)
	}
	before := treeOf(s).Len()
	treeOf(s).Load(string(key))
	x.count(key, treeOf(s).Len()-before)
}

func (x *Index) count(key []byte, change int) {
	x.keys, x.keyBytes = x.keys+int64(change), x.keyBytes+int64(change*len(key))
}

// Bytes estimates the size of the records behind the index: one for each key, and for each lease a registration, which
// names three keys.
func (x *Index) Bytes() int64 {
	const perRecord = 32
	leases := int64(len(x.leases))
	return (x.keys+leases)*perRecord + x.keyBytes + 3*leases*(x.keyBytes/max(x.keys, 1))
}

// Has reports whether a key is attached to a lease.
func (x *Index) Has(n Name, key []byte) bool {
	s := x.find(n)
	return s != nil && treeOf(s).Contains(string(key))
}

// Detach removes a key from every incarnation of a lease.
func (x *Index) Detach(id int64, key []byte) {
	sets := slices.DeleteFunc(x.leases[id], func(s *keySet) bool {
		before := treeOf(s).Len()
		treeOf(s).Delete(string(key))
		x.count(key, treeOf(s).Len()-before)
		return treeOf(s).Len() == 0
	})
	if len(sets) == 0 {
		delete(x.leases, id)
	} else {
		x.leases[id] = sets
	}
}

// Pending yields each key that has a write in flight, with the lease that the key has after it. That is the zero
// Name for no lease, and has no incarnation if the key keeps its applied attachment.
type Pending = iter.Seq2[string, Name]

// Keys is the set of a lease's keys in a span, after the pending writes. It is valid until the Index changes.
type Keys struct {
	span    ids.Span
	applied *keySet
	added   []string // sorted
	removed map[string]bool
}

// Keys returns the keys of a lease in a span. Its cost depends only on the number of pending writes.
func (x *Index) Keys(n Name, span ids.Span, pending Pending) Keys {
	k := Keys{span: span, applied: x.find(n)}
	if k.applied == nil {
		k.applied = noKeys
	}
	for key, to := range pending {
		if to == (Name{ID: n.ID}) || !k.within(key) {
			continue
		}
		switch was := treeOf(k.applied).Contains(key); {
		case to == n && !was:
			k.added = append(k.added, key)
		case to != n && was:
			if k.removed == nil {
				k.removed = make(map[string]bool)
			}
			k.removed[key] = true
		}
	}
	slices.Sort(k.added)
	return k
}

func (k Keys) within(key string) bool { return key >= string(k.span.Start) && key < string(k.span.End) }

// Overlaps reports whether a span has a key of a lease, either now or after the pending writes.
func (x *Index) Overlaps(n Name, span ids.Span, pending Pending) (found bool) {
	if s := x.find(n); s != nil {
		treeOf(s).Ascend(string(span.Start), func(key string) bool {
			found = key < string(span.End)
			return false
		})
	}
	return found || len(x.Keys(n, span, pending).added) > 0
}

// all yields the keys in order.
func (k Keys) all(yield func(string) bool) {
	added, more := k.added, true
	treeOf(k.applied).Ascend(string(k.span.Start), func(key string) bool {
		if key >= string(k.span.End) {
			return false
		}
		for ; more && len(added) > 0 && added[0] < key; added = added[1:] {
			more = yield(added[0])
		}
		more = more && (k.removed[key] || yield(key))
		return more
	})
	for ; more && len(added) > 0; added = added[1:] {
		more = yield(added[0])
	}
}

// bounds returns a span with all the keys, or the zero span if there are none. It may include keys that pending writes
// remove.
func (k Keys) bounds() (bounds ids.Span) {
	add := func(key string) (more bool) {
		if k.within(key) {
			bounds = ids.Hull(bounds, ids.Span{Start: []byte(key), End: ids.Next([]byte(key))})
		}
		return key == string(k.span.End)
	}
	treeOf(k.applied).Ascend(string(k.span.Start), add)
	treeOf(k.applied).Descend(string(k.span.End), add)
	for _, key := range k.added {
		add(key)
	}
	return bounds
}

// Count returns the number of keys. It visits them only if the lease also has keys outside the span.
func (k Keys) Count() (n int64) {
	first, _ := treeOf(k.applied).Min()
	if last, _ := treeOf(k.applied).Max(); k.within(first) && k.within(last) {
		return int64(treeOf(k.applied).Len() + len(k.added) - len(k.removed))
	}
	for range k.all {
		n++
	}
	return n
}

// Page returns the first keys in order, and whether there are more. Only a single key can exceed maxBytes.
func (k Keys) Page(maxKeys, maxBytes int) (page [][]byte, more bool) {
	for key := range k.all {
		if maxBytes -= len(key); len(page) >= maxKeys || maxBytes < 0 && len(page) > 0 {
			return page, true
		}
		page = append(page, []byte(key))
	}
	return page, false
}
