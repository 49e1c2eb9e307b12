package leasestate

import (
	"bytes"
	"cmp"
	"encoding/binary"
	"fmt"
	"slices"

	"github.com/pontoon-kv/pontoon/internal/tenancy/leaseowner"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	"github.com/pontoon-kv/pontoon/proto/wire"
	"github.com/pontoon-kv/pontoon/rangegroup/eval"
	"github.com/pontoon-kv/pontoon/storage"
	"google.golang.org/protobuf/proto"
)

// A range can attach keys to a lease whose record is in another range. It first has to register, which adds a span
// around the keys to the record:
//
//	put k, lease L ──► no registration ──► waits, Register(L, span) ──► L's record names the span
//	                                                                               │
//	    k's version, its entry in the index ◄── put ◄── the registration's entry ◄─┘
//
// A revocation of L marks the record first. From then on, the record lists every range that may have keys of L. If the
// revocation is evaluated here while a registration is in flight, the registration is void: its response may predate
// the mark.
//
// With authentication, a registration covers only keys with the same permissions. So the spans in L's record show
// whether a client may write all keys of L, without listing the keys.
//
// A request that attaches keys to L needs a shared lock on L, in the range with the keys. A revocation holds that lock
// exclusively, together with the keys that it deletes. The entry that deletes the keys also removes the registrations.

// Attachments is what the leader of a range with user keys knows of leases.
type Attachments struct {
	// regs includes the effects of everything in the pipeline. A lease ID has registrations of an earlier
	// incarnation only while its revocation is in progress.
	regs map[int64][]*Registration
	keys Index // the applied attachments; LeaseKeys adds the pending writes

	service Service
	pending func(ids.Span) Pending
}

// Registration allows the range to attach keys of a span to a lease.
type Registration struct {
	id          int64
	incarnation uint64
	span        ids.Span
	at          []byte // the key under which the engine stores it
}

func (g *Registration) suffix() []byte {
	return binary.BigEndian.AppendUint64(binary.BigEndian.AppendUint64(nil, uint64(g.id)), g.incarnation)
}

// Write adds the registration to a log entry.
func (g *Registration) Write(ws *storage.WriteSet) {
	ws.PutKeyed(storage.KeyedLease, g.at, g.suffix(), mustMarshal(&pontoonpb.LeaseRegistration{
		Id: g.id, Incarnation: g.incarnation, Span: wire.SpanToProto(g.span),
	}))
}

// Delete adds the removal of the registration to a log entry.
func (g *Registration) Delete(ws *storage.WriteSet) {
	ws.DeleteKeyed(storage.KeyedLease, g.at, g.suffix())
}

// NewAttachments returns an empty table. pending yields the writes that are not applied yet, at least those in a span.
func NewAttachments(s Service, pending func(ids.Span) Pending) *Attachments {
	return &Attachments{service: s, pending: pending, regs: make(map[int64][]*Registration)}
}

// Bytes estimates the size of the applied attachments in the engine.
func (t *Attachments) Bytes() int64 { return t.keys.Bytes() }

// of returns the registrations of a lease, oldest first.
func (t *Attachments) of(id int64) []*Registration { return t.regs[id] }

// Registered returns the newest registration of a lease that covers all the spans, or nil. Any registration covers the
// zero span, which stands for no keys.
func (t *Attachments) Registered(id int64, spans ...ids.Span) *Registration {
	for _, g := range slices.Backward(t.of(id)) {
		if !slices.ContainsFunc(spans, func(s ids.Span) bool { return s.Start != nil && !g.span.Covers(s) }) {
			return g
		}
	}
	return nil
}

// Excludes reports whether a request's pins rule out a lease, as far as the range knows it. Without a registration, the
// request waits for one, and is checked again.
func (t *Attachments) Excludes(pins leaseowner.Pins, id int64) bool {
	return pins.Hides(id) || slices.ContainsFunc(t.of(id), func(g *Registration) bool { return !pins.Allows(id, g.incarnation) })
}

// Names returns the incarnations of a lease that the range is registered with.
func (t *Attachments) Names(id int64) (out []*pontoonpb.LeaseName) {
	for _, g := range t.of(id) {
		if len(out) == 0 || out[len(out)-1].Incarnation != g.incarnation {
			out = append(out, &pontoonpb.LeaseName{Id: id, Incarnation: g.incarnation})
		}
	}
	return out
}

// Registrations returns the registrations of exactly this incarnation of a lease.
func (t *Attachments) Registrations(name *pontoonpb.LeaseName) (out []*Registration) {
	for _, g := range t.of(name.Id) {
		if g.incarnation == name.Incarnation {
			out = append(out, g)
		}
	}
	return out
}

// Add adds a registration.
func (t *Attachments) Add(g *Registration) { t.regs[g.id] = append(t.regs[g.id], g) }

// Remove is the inverse of Add.
func (t *Attachments) Remove(g *Registration) {
	if t.regs[g.id] = slices.DeleteFunc(t.regs[g.id], func(o *Registration) bool { return o == g }); len(t.regs[g.id]) == 0 {
		delete(t.regs, g.id)
	}
}

// Applied updates the table for an applied write, as WriteKey has updated the engine.
func (t *Attachments) Applied(w *eval.Write) {
	if w.PrevLease == 0 && w.Version.Lease == 0 {
		return
	}
	name := Name{ID: w.Version.Lease, Incarnation: w.Incarnation}
	switch {
	case w.Version.Tombstone || name.ID == 0:
		t.keys.Detach(w.PrevLease, w.Key)
	case name.Incarnation != 0 && !t.keys.Has(name, w.Key):
		t.keys.Detach(w.PrevLease, w.Key)
		t.keys.Attach(name, w.Key)
	}
}

// Deleted detaches the keys that an applied span deletion has removed.
func (t *Attachments) Deleted(keys []storage.LeasedKey) {
	for _, k := range keys {
		t.keys.Detach(k.Lease, k.Key)
	}
}

// WriteKey adds the change of the engine's lease index that a write causes to a log entry.
func WriteKey(ws *storage.WriteSet, w *eval.Write) {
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

// SetIncarnations fills in the lease incarnations of a request's writes. named are the leases that the request refers
// to, in order. It returns those that lack a registration, and the smallest span with all keys that need one.
func (t *Attachments) SetIncarnations(writes []eval.Write, named []int64) (missing []int64, keys ids.Span) {
	for i := range writes {
		w := &writes[i]
		if _, isNamed := slices.BinarySearch(named, w.Version.Lease); w.Version.Tombstone || w.Version.Lease == 0 || !isNamed {
			continue
		}
		key := ids.Span{Start: w.Key, End: ids.Next(w.Key)}
		if g := t.Registered(w.Version.Lease, key); g != nil {
			w.Incarnation = g.incarnation
			continue
		}
		keys = ids.Hull(keys, key)
		missing = append(missing, w.Version.Lease)
	}
	for _, id := range named {
		if len(t.of(id)) == 0 {
			// Evaluation assumed that this lease exists. Verify that even if the request failed or wrote no key with
			// it, because a missing lease would change the response.
			missing = append(missing, id)
		}
	}
	slices.Sort(missing)
	return slices.Compact(missing), keys
}

// SetTxnIncarnations is SetIncarnations for the writes of a cross-range transaction. Only newly attached keys need it.
// For these, the transaction has locked the lease since its Prepare, so the registration still exists.
func (t *Attachments) SetTxnIncarnations(writes []eval.Write, locked func(lease int64) bool) {
	for i := range writes {
		w := &writes[i]
		if w.Version.Tombstone || w.Version.Lease == 0 {
			continue
		}
		g := t.Registered(w.Version.Lease, ids.Span{Start: w.Key, End: ids.Next(w.Key)})
		if g != nil && locked(w.Version.Lease) {
			w.Incarnation = g.incarnation
		}
	}
}

// Load reads registrations, and the index of leases, when the leader becomes ready.
func (t *Attachments) Load(view *storage.View, d *ids.Descriptor) error {
	if !ids.UserSpace.Covers(d.Span) {
		return nil
	}
	clear(t.regs) // an earlier call may have failed halfway
	t.keys = Index{}
	var bad error
	err := view.ScanKeyed(storage.KeyedLease, d.Span, func(key, _, value []byte) bool {
		rec := &pontoonpb.LeaseRegistration{}
		if err := proto.Unmarshal(value, rec); err != nil {
			bad = fmt.Errorf("range %d: unreadable registration of a lease at %s: %w", d.ID, ids.KeyString(key), err)
			return false
		}
		t.Add(&Registration{
			id: rec.Id, incarnation: rec.Incarnation, span: wire.SpanFromProto(rec.Span), at: bytes.Clone(key),
		})
		return true
	})
	if err = cmp.Or(err, bad); err != nil {
		return err
	}
	err = view.ScanKeyed(storage.KeyedLeaseKey, d.Span, func(key, _, value []byte) bool {
		entry := &pontoonpb.LeaseKey{}
		if err := proto.Unmarshal(value, entry); err != nil {
			bad = fmt.Errorf("range %d: unreadable lease index entry for %s: %w", d.ID, ids.KeyString(key), err)
			return false
		}
		t.keys.Attach(Name{ID: entry.Id, Incarnation: entry.Incarnation}, key)
		return true
	})
	return cmp.Or(err, bad)
}

// LeaseKeys are the keys of one lease in a range, including unapplied writes. It implements locktable.LeaseKeys.
type LeaseKeys struct {
	table   *Attachments
	name    Name
	pending func(ids.Span) Pending
}

// KeysOf returns the keys of a lease. The result follows later changes of the table.
func (t *Attachments) KeysOf(id int64, incarnation uint64) *LeaseKeys {
	return &LeaseKeys{t, Name{ID: id, Incarnation: incarnation}, t.pending}
}

// Applied returns the same keys without the unapplied writes, which each query would otherwise have to visit.
func (k *LeaseKeys) Applied() *LeaseKeys {
	return &LeaseKeys{k.table, k.name, func(ids.Span) Pending { return func(func(string, Name) bool) {} }}
}

// In returns the keys in a span.
func (k *LeaseKeys) In(span ids.Span) Keys {
	return k.table.keys.Keys(k.name, span, k.pending(span))
}

// Overlaps reports whether a span contains one of the keys. A deleted key counts until its tombstone is applied.
func (k *LeaseKeys) Overlaps(span ids.Span) bool {
	return k.table.keys.Overlaps(k.name, span, k.pending(span))
}
