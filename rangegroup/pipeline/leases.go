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

// leaseTable is what the leader of a range with user keys knows of leases, including the effects of
// everything in the pipeline. A nil table is empty.
type leaseTable struct {
	leases map[int64]*leased
}

// leased is a lease as the range knows it. It may mix several incarnations. Of all but the newest, there are
// only leftovers, while their revocation is under way.
type leased struct {
	regs []*registration
	// keys holds every key whose newest version, in the pipeline or applied, is attached to the lease. It may
	// hold more, because a flush removes no keys from it. See attached.
	keys map[string]struct{}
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
	return &leaseTable{leases: make(map[int64]*leased)}
}

// leaseTable returns the leader's table. The first call creates it.
func (pl *Pipeline) leaseTable() *leaseTable {
	if pl.leases == nil {
		pl.leases = newLeaseTable()
	}
	return pl.leases
}

func (t *leaseTable) of(id int64) *leased {
	le := t.leases[id]
	if le == nil {
		le = &leased{}
		t.leases[id] = le
	}
	return le
}

// prune forgets a lease that has neither registrations nor keys here.
func (t *leaseTable) prune(id int64) {
	if le := t.leases[id]; le != nil && len(le.regs) == 0 && len(le.keys) == 0 {
		delete(t.leases, id)
	}
}

// registered returns the newest registration of a lease that covers all the spans, or nil.
func (t *leaseTable) registered(id int64, spans ...ids.Span) *registration {
	if t == nil || t.leases[id] == nil {
		return nil
	}
	for _, g := range slices.Backward(t.leases[id].regs) { // the newest first
		if !slices.ContainsFunc(spans, func(s ids.Span) bool { return !g.span.Covers(s) }) {
			return g
		}
	}
	return nil
}

// registrations returns the registrations of exactly this incarnation of a lease.
func (t *leaseTable) registrations(name *pontoonpb.LeaseName) (out []*registration) {
	if t == nil || t.leases[name.Id] == nil {
		return nil
	}
	for _, g := range t.leases[name.Id].regs {
		if g.incarnation == name.Incarnation {
			out = append(out, g)
		}
	}
	return out
}

func (t *leaseTable) add(g *registration) {
	le := t.of(g.id)
	le.regs = append(le.regs, g)
}

func (t *leaseTable) remove(g *registration) {
	if le := t.leases[g.id]; le != nil {
		le.regs = slices.DeleteFunc(le.regs, func(o *registration) bool { return o == g })
		t.prune(g.id)
	}
}

func (t *leaseTable) attach(id int64, key []byte) {
	le := t.of(id)
	if _, ok := le.keys[string(key)]; ok {
		return
	}
	if le.keys == nil {
		le.keys = make(map[string]struct{})
	}
	le.keys[string(key)] = struct{}{}
}

func (t *leaseTable) detach(id int64, key string) {
	if le := t.leases[id]; le != nil {
		delete(le.keys, key)
		t.prune(id)
	}
}

// wrote updates the table for a write that was evaluated.
func (pl *Pipeline) wrote(w *eval.Write) {
	if w.Version.Lease != 0 && !w.Version.Tombstone {
		pl.leaseTable().attach(w.Version.Lease, w.Key)
	}
}

// applied removes a key from the table if an applied write has detached it from its lease. The key stays if a
// write in the pipeline attaches it again.
func (t *leaseTable) applied(o *overlay, w *eval.Write) {
	if t == nil || w.PrevLease == 0 && w.Version.Lease == 0 {
		return
	}
	if w.PrevLease != 0 && (w.Version.Tombstone || w.Version.Lease != w.PrevLease) {
		t.ended(o, w.PrevLease, w.Key)
	}
	if w.Version.Lease != 0 && !w.Version.Tombstone {
		// An earlier write may have detached the key from this lease, and the pipeline may be flushed.
		t.attach(w.Version.Lease, w.Key)
	}
}

func (t *leaseTable) ended(o *overlay, id int64, key []byte) {
	if e := o.keys[string(key)]; e == nil || e.version.Tombstone || e.version.Lease != id {
		t.detach(id, string(key))
	}
}

// deleted does the same for keys that were deleted without being named.
func (t *leaseTable) deleted(o *overlay, keys []storage.LeasedKey) {
	if t == nil {
		return
	}
	for _, k := range keys {
		t.ended(o, k.Lease, k.Key)
	}
}

// attached returns the keys of a span that are attached to exactly this incarnation of a lease, in order.
func (pl *Pipeline) attached(view *storage.View, name *pontoonpb.LeaseName, span ids.Span) (keys []string, err error) {
	if pl.leases == nil || pl.leases.leases[name.Id] == nil {
		return nil, nil
	}
	for key := range pl.leases.leases[name.Id].keys {
		if !span.Contains([]byte(key)) {
			continue
		}
		id, incarnation, err := pl.leaseOf(view, key)
		switch {
		case err != nil:
			return nil, err
		case id == name.Id && incarnation == name.Incarnation:
			keys = append(keys, key)
		case id != name.Id && pl.overlay.keys[key] == nil: // otherwise a flush may bring it back
			pl.leases.detach(name.Id, key)
		}
	}
	slices.Sort(keys)
	return keys, nil
}

// leaseOf returns the lease that a key is attached to, including the effects of everything in the pipeline.
func (pl *Pipeline) leaseOf(view *storage.View, key string) (id int64, incarnation uint64, err error) {
	if e := pl.overlay.keys[key]; e != nil {
		switch {
		case e.version.Tombstone || e.version.Lease == 0:
			return 0, 0, nil
		case e.incarnation != 0:
			return e.version.Lease, e.incarnation, nil
		}
	}
	value, ok, err := view.GetKeyed(storage.KeyedLeaseKey, []byte(key), nil)
	if err != nil || !ok {
		return 0, 0, err
	}
	entry := &pontoonpb.LeaseKey{}
	if err := proto.Unmarshal(value, entry); err != nil {
		return 0, 0, fmt.Errorf("unreadable lease index entry for %s: %w", ids.KeyString([]byte(key)), err)
	}
	return entry.Id, entry.Incarnation, nil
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
		t.attach(entry.Id, key)
		return true
	})
	if err = cmp.Or(err, bad); err == nil && len(t.leases) > 0 {
		pl.leases = t
	}
	return err
}
