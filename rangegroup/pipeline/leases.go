package pipeline

import (
	"bytes"
	"cmp"
	"encoding/binary"
	"fmt"
	"slices"

	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	"github.com/pontoon-kv/pontoon/proto/wire"
	"github.com/pontoon-kv/pontoon/rangegroup/eval"
	"github.com/pontoon-kv/pontoon/rangegroup/internal/leasestate"
	"github.com/pontoon-kv/pontoon/storage"
	"google.golang.org/protobuf/proto"
)

// A range can attach keys to a lease whose record another range holds. Before that, the record has to name
// the range's span:
//
//	put k, lease L ──► no registration ──► waits, Register(L, span) ──► L's record names the span
//	                                                                               │
//	    k's version, its entry in the index ◄── put ◄── the registration's entry ◄─┘
//
// A revocation of L marks the record first. From then on, the record names every range that may have keys of
// L. If a revocation passes the pipeline while a registration is under way, the registration is void: its
// answer may be older than the mark.
//
// If there are permissions, a registration is only for keys that have the same ones. So the spans in L's
// record tell whether a client may write all keys of L, and the keys need not be listed.
//
// A request that attaches keys to L needs a shared lock of L. A revocation holds that lock exclusively,
// together with the keys that it deletes. The entry that deletes the keys removes the registrations as well.
// The lock is held in the range with the keys. Its key is the system key of L's record, which no request of
// that range can touch.

// leaseTable is what the leader of a range with user keys knows of leases. A nil table is empty.
type leaseTable struct {
	// regs includes the effects of everything in the pipeline. A lease ID has registrations of an earlier
	// incarnation only while its revocation is in progress.
	regs map[int64][]*registration
	keys leasestate.Index // as applied; see leaseKeys
}

// registration allows the range to attach keys of a span to a lease.
type registration struct {
	id          int64
	incarnation uint64
	span        ids.Span
	at          []byte // the key that its record in the engine belongs to
}

func (g *registration) suffix() []byte {
	return binary.BigEndian.AppendUint64(binary.BigEndian.AppendUint64(nil, uint64(g.id)), g.incarnation)
}

// leaseLock is the lock of a lease in a range.
func leaseLock(id int64, exclusive bool) lock {
	key := ids.LeaseKey(id)
	return lock{span: ids.Span{Start: key, End: ids.Next(key)}, exclusive: exclusive}
}

// isLeaseLock reports whether a lock is on a lease, and not on keys.
func (a *lock) isLeaseLock() bool { return a.span.Start[0] == ids.SpaceSystem }

func newLeaseTable() *leaseTable {
	return &leaseTable{regs: make(map[int64][]*registration)}
}

// leaseTable returns the leader's table. The first call creates it.
func (pl *Pipeline) leaseTable() *leaseTable {
	if pl.leases == nil {
		pl.leases = newLeaseTable()
	}
	return pl.leases
}

// of returns the registrations of a lease, oldest first.
func (t *leaseTable) of(id int64) []*registration {
	if t == nil {
		return nil
	}
	return t.regs[id]
}

// registered returns the newest registration of a lease that covers all the spans, or nil.
func (t *leaseTable) registered(id int64, spans ...ids.Span) *registration {
	for _, g := range slices.Backward(t.of(id)) {
		if !slices.ContainsFunc(spans, func(s ids.Span) bool { return !g.span.Covers(s) }) {
			return g
		}
	}
	return nil
}

// registrations returns the registrations of exactly this incarnation of a lease.
func (t *leaseTable) registrations(name *pontoonpb.LeaseName) (out []*registration) {
	for _, g := range t.of(name.Id) {
		if g.incarnation == name.Incarnation {
			out = append(out, g)
		}
	}
	return out
}

func (t *leaseTable) add(g *registration) { t.regs[g.id] = append(t.regs[g.id], g) }

func (t *leaseTable) remove(g *registration) {
	if t.regs[g.id] = slices.DeleteFunc(t.regs[g.id], func(o *registration) bool { return o == g }); len(t.regs[g.id]) == 0 {
		delete(t.regs, g.id)
	}
}

// applied changes the table as writeLeaseKey has changed the engine.
func (t *leaseTable) applied(w *eval.Write) {
	if t == nil || w.PrevLease == 0 && w.Version.Lease == 0 {
		return
	}
	name := leasestate.Name{ID: w.Version.Lease, Incarnation: w.Incarnation}
	switch {
	case w.Version.Tombstone || name.ID == 0:
		t.keys.Detach(w.PrevLease, w.Key)
	case name.Incarnation != 0 && !t.keys.Has(name, w.Key):
		t.keys.Detach(w.PrevLease, w.Key)
		t.keys.Attach(name, w.Key)
	}
}

// deleted does the same for keys that were deleted without being named.
func (t *leaseTable) deleted(keys []storage.LeasedKey) {
	if t == nil {
		return
	}
	for _, k := range keys {
		t.keys.Detach(k.Lease, k.Key)
	}
}

// writeLeaseKey updates the index of leases for a version.
func writeLeaseKey(ws *storage.WriteSet, w *eval.Write) {
	lease := w.Version.Lease
	if w.Version.Tombstone {
		lease = 0
	}
	switch {
	case lease != 0 && w.Incarnation != 0:
		ws.PutKeyed(storage.KeyedLeaseKey, w.Key, nil, mustMarshal(&pontoonpb.LeaseKey{Id: lease, Incarnation: w.Incarnation}))
	case lease == w.PrevLease:
	case lease == 0:
		ws.DeleteKeyed(storage.KeyedLeaseKey, w.Key, nil)
	default:
		panic(fmt.Sprintf("rangegroup: %s is attached to lease %x without a registration", ids.KeyString(w.Key), lease))
	}
}

func mustMarshal(m proto.Message) []byte {
	b, err := proto.Marshal(m)
	if err != nil {
		panic(fmt.Sprintf("rangegroup: failed to marshal a record: %v", err))
	}
	return b
}

// setIncarnations sets the incarnations of the leases that a request's writes name. It returns the leases
// that lack a registration for one of their keys, and the smallest span with all such keys.
func (t *leaseTable) setIncarnations(writes []eval.Write, named []int64) (missing []int64, keys ids.Span) {
	for i := range writes {
		w := &writes[i]
		if w.Version.Tombstone || w.Version.Lease == 0 || !slices.Contains(named, w.Version.Lease) {
			continue
		}
		key := ids.Span{Start: w.Key, End: ids.Next(w.Key)}
		if g := t.registered(w.Version.Lease, key); g != nil {
			w.Incarnation = g.incarnation
			continue
		}
		keys = hull(keys, key)
		if !slices.Contains(missing, w.Version.Lease) {
			missing = append(missing, w.Version.Lease)
		}
	}
	return missing, keys
}

// hull returns the smallest span that has both. The zero span has nothing.
func hull(a, b ids.Span) ids.Span {
	if a.Start == nil {
		return b
	}
	if bytes.Compare(b.Start, a.Start) < 0 {
		a.Start = b.Start
	}
	if bytes.Compare(b.End, a.End) > 0 {
		a.End = b.End
	}
	return a
}

// setTxnIncarnations does the same for the writes of a transaction. Only keys that are attached anew need it.
// For these, the transaction has held the lock of the lease since its Prepare, so that the registration is
// still there.
func (pl *Pipeline) setTxnIncarnations(h *preparedTxn, writes []eval.Write) {
	for i := range writes {
		w := &writes[i]
		if w.Version.Tombstone || w.Version.Lease == 0 {
			continue
		}
		g := pl.leases.registered(w.Version.Lease, ids.Span{Start: w.Key, End: ids.Next(w.Key)})
		if g != nil && h.locksLease(w.Version.Lease) {
			w.Incarnation = g.incarnation
		}
	}
}

// locksLease reports whether an attempt has a lock of a lease.
func (h *preparedTxn) locksLease(id int64) bool {
	key := ids.LeaseKey(id)
	return slices.ContainsFunc(h.locks, func(l lock) bool { return bytes.Equal(l.span.Start, key) })
}

// loadLeases reads registrations, and the index of leases, when the leader becomes ready.
func (pl *Pipeline) loadLeases() error {
	if !ids.UserSpace.Covers(pl.owner.Descriptor().Span) {
		return nil
	}
	view := pl.deps.Engine.View()
	defer view.Close()
	t := newLeaseTable()
	var bad error
	err := view.ScanKeyed(storage.KeyedLease, pl.owner.Descriptor().Span, func(key, _, value []byte) bool {
		rec := &pontoonpb.LeaseRegistration{}
		if err := proto.Unmarshal(value, rec); err != nil {
			bad = fmt.Errorf("range %d: unreadable registration of a lease at %s: %w", pl.id, ids.KeyString(key), err)
			return false
		}
		t.add(&registration{
			id: rec.Id, incarnation: rec.Incarnation, span: wire.SpanFromProto(rec.Span), at: bytes.Clone(key),
		})
		return true
	})
	if err = cmp.Or(err, bad); err != nil {
		return err
	}
	err = view.ScanKeyed(storage.KeyedLeaseKey, pl.owner.Descriptor().Span, func(key, _, value []byte) bool {
		entry := &pontoonpb.LeaseKey{}
		if err := proto.Unmarshal(value, entry); err != nil {
			bad = fmt.Errorf("range %d: unreadable lease index entry for %s: %w", pl.id, ids.KeyString(key), err)
			return false
		}
		t.keys.Attach(leasestate.Name{ID: entry.Id, Incarnation: entry.Incarnation}, key)
		return true
	})
	if err = cmp.Or(err, bad); err == nil && (len(t.regs) > 0 || !t.keys.Empty()) {
		pl.leases = t
	}
	return err
}
