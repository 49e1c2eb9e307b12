package restore

import (
	"bytes"
	"cmp"
	"crypto/sha256"
	"encoding/binary"
	"fmt"
	"maps"
	"slices"
	"sort"

	"github.com/pontoon-kv/pontoon/internal/tenancy/leaseowner"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	"github.com/pontoon-kv/pontoon/proto/wire"
	"github.com/pontoon-kv/pontoon/storage"
	"google.golang.org/protobuf/proto"
)

// leases writes what belongs to leases, as ranges write it themselves when a key is attached: the key's entry
// in the index, a registration in each range that has keys of the lease, and the lease's record, which names
// those ranges. All leases are in memory, as they are at the leader of their range.
//
// The nodes with the records need not have the ranges with the keys. Either they read all keys nevertheless,
// or all nodes declare the same spans for each lease beforehand. A record may name more spans than have keys.
type leases struct {
	history   [32]byte
	orphanTTL int64
	declared  bool // the leases and their spans are final before the first key is attached
	all       map[int64]*lease
	used      []*lease // the leases with keys in the range that is being built
}

type lease struct {
	id, ttl     int64
	incarnation uint64
	owner       leaseowner.Owner
	here        bool       // the lease is in leases.used
	spans       []ids.Span // in key order
}

func newLeases(h *Header) *leases {
	l := &leases{history: h.ID, orphanTTL: h.OrphanTTL, all: make(map[int64]*lease, len(h.Leases))}
	for _, from := range h.Leases {
		l.grant(from.ID, from.TTL)
		if !h.Auth.IsZero() { // owners are dropped with the users
			l.all[from.ID].owner = from.Owner
		}
	}
	return l
}

func (l *leases) grant(id, ttl int64) {
	l.all[id] = &lease{id: id, ttl: max(ttl, 1), incarnation: incarnation(l.history, id)}
}

// need returns the lease that a key names, or nil; see Header.OrphanTTL.
func (l *leases) need(id int64) *lease {
	if l.all[id] == nil && l.orphanTTL > 0 {
		l.grant(id, l.orphanTTL)
	}
	return l.all[id]
}

// declare notes that a lease may have keys in a span, which consists of whole ranges.
func (l *leases) declare(id int64, span ids.Span) {
	if le := l.need(id); le != nil {
		le.spans = cover(le.spans, span)
	}
}

func (le *lease) covers(key []byte) bool {
	i := sort.Search(len(le.spans), func(i int) bool { return bytes.Compare(le.spans[i].End, key) > 0 })
	return i < len(le.spans) && le.spans[i].Contains(key)
}

// incarnation returns the incarnation of a restored lease. A granted lease gets a random one. Here it is derived from
// the history's ID, because all replicas need the same one, and another restore of the lease a different one.
func incarnation(history [32]byte, id int64) uint64 {
	sum := sha256.Sum256(binary.BigEndian.AppendUint64(history[:], uint64(id)))
	return max(binary.BigEndian.Uint64(sum[:]), 1)
}

// attach enters a key into the index. write says whether the node has a replica of its range. known is false
// if there is no such lease. The key then stays, as in etcd.
func (l *leases) attach(load *storage.Load, id int64, key []byte, write bool) (known bool, err error) {
	le := l.all[id]
	if !l.declared {
		le = l.need(id)
	}
	if le == nil {
		return false, nil
	}
	if !le.here {
		if l.declared && !le.covers(key) { // the key would outlive its lease
			return true, fmt.Errorf("the source's index of leases lacks key %s of lease %016x: restore another backup",
				ids.KeyString(key), uint64(id))
		}
		le.here = true
		l.used = append(l.used, le)
	}
	if !write {
		return true, nil
	}
	return true, load.AddKeyed(
		storage.KeyedLeaseKey, key, nil, marshal(&pontoonpb.LeaseKey{Id: id, Incarnation: le.incarnation}),
	)
}

// endRange writes the records that say which leases have keys in a finished range.
func (l *leases) endRange(load *storage.Load, span ids.Span, write bool) error {
	slices.SortFunc(l.used, func(a, b *lease) int { return cmp.Compare(uint64(a.id), uint64(b.id)) })
	for _, le := range l.used {
		le.here = false
		if !l.declared {
			le.spans = append(le.spans, span)
		}
		if !write {
			continue
		}
		suffix := binary.BigEndian.AppendUint64(nil, uint64(le.id))
		suffix = binary.BigEndian.AppendUint64(suffix, le.incarnation)
		if err := load.AddKeyed(storage.KeyedLease, span.Start, suffix, marshal(&pontoonpb.LeaseRegistration{
			Id: le.id, Incarnation: le.incarnation, Span: wire.SpanToProto(span),
		})); err != nil {
			return err
		}
	}
	l.used = l.used[:0]
	return nil
}

// write writes the records of all leases.
func (l *leases) write(load *storage.Load) error {
	for _, id := range slices.Sorted(maps.Keys(l.all)) { // IDs sort as the keys of their records do
		le := l.all[id]
		record := marshal(&pontoonpb.LeaseRecord{Id: id, Incarnation: le.incarnation, Ttl: le.ttl, Owner: le.owner.Proto()})
		if err := load.AddSystem(ids.LeaseKey(id), record); err != nil {
			return err
		}
		for _, s := range le.spans {
			span := marshal(wire.SpanToProto(s))
			if err := load.AddSystem(ids.LeaseSpanKey(id, s.Start), span); err != nil {
				return err
			}
		}
	}
	return nil
}

// marshal returns the same bytes for the same message on every node.
func marshal(m proto.Message) []byte {
	b, err := proto.MarshalOptions{Deterministic: true}.Marshal(m)
	if err != nil {
		panic("restore: failed to marshal a record: " + err.Error())
	}
	return b
}
