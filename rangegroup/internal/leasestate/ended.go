package leasestate

import (
	"bytes"
	"cmp"
	"fmt"
	"slices"

	"github.com/pontoon-kv/pontoon/internal/threshold"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	"github.com/pontoon-kv/pontoon/storage"
	"google.golang.org/protobuf/proto"
)

// Leases have no history, so a backup would miss one that was granted and revoked since the previous backup. Each range
// therefore keeps the TTLs and owners of the leases that have ended last. It skips those that it knows to have had no keys,
// because no restore needs them.

// endedMax is how many ended leases a range keeps of each class.
var endedMax = threshold.New("leasestate.endedMax", 4096, 2)

const (
	// shortTTL separates the two classes, in seconds. The many short leases of locks must not evict the long ones, which a
	// restore would shorten to this TTL.
	shortTTL = 60
	// evictionsMax is how many ended leases a drop removes. More than one shrinks the surplus after a merge.
	evictionsMax = 2
)

// endedLeases has a queue for each class, oldest first.
type endedLeases struct{ short, long []*pontoonpb.LeaseRecord }

func (e *endedLeases) queueOf(rec *pontoonpb.LeaseRecord) *[]*pontoonpb.LeaseRecord {
	if rec.Ttl <= shortTTL {
		return &e.short
	}
	return &e.long
}

func endedKey(rec *pontoonpb.LeaseRecord) []byte { return ids.EndedLeaseKey(rec.Id, rec.Incarnation) }

// ending is what a drop does to the ended leases.
type ending struct {
	added   *pontoonpb.LeaseRecord
	evicted []*pontoonpb.LeaseRecord
}

// add records that a lease has had no keys since a revision.
func (e *endedLeases) add(rec *leaseRecord, revision int64) *ending {
	added := &pontoonpb.LeaseRecord{Id: rec.id, Incarnation: rec.incarnation, Ttl: rec.ttl, Owner: rec.owner.Proto(), Ended: revision}
	queue := e.queueOf(added)
	surplus := max(len(*queue)+1-endedMax.Get(), 0)
	n := min(surplus, evictionsMax)
	change := &ending{added: added, evicted: slices.Clone((*queue)[:n])}
	*queue = append((*queue)[n:], added)
	return change
}

// undo reverts the last add.
func (e *endedLeases) undo(c *ending) {
	queue := e.queueOf(c.added)
	*queue = slices.Concat(c.evicted, (*queue)[:len(*queue)-1])
}

func (c *ending) write(ws *storage.WriteSet) {
	for _, rec := range c.evicted {
		ws.DeleteSystem(endedKey(rec))
	}
	ws.PutSystem(endedKey(c.added), mustMarshal(c.added))
}

// size is an upper bound of what write adds to an entry.
func (c *ending) size() int {
	const keyBytes = 64
	return proto.Size(c.added) + keyBytes*(1+len(c.evicted))
}

// list returns the first page of the ended leases in a span, in key order.
func (e *endedLeases) list(span ids.Span) *pontoonpb.ListLeasesReply {
	all := slices.Concat(e.short, e.long)
	all = slices.DeleteFunc(all, func(rec *pontoonpb.LeaseRecord) bool { return !span.Contains(endedKey(rec)) })
	slices.SortFunc(all, func(a, b *pontoonpb.LeaseRecord) int {
		return cmp.Or(cmp.Compare(a.Id, b.Id), cmp.Compare(a.Incarnation, b.Incarnation))
	})
	size := 0
	for i, rec := range all {
		if size >= listSpanBytes {
			return &pontoonpb.ListLeasesReply{Ended: all[:i], More: true}
		}
		size += proto.Size(rec)
	}
	return &pontoonpb.ListLeasesReply{Ended: all}
}

// load adds a stored record. sort must follow the last one.
func (e *endedLeases) load(key, value []byte) error {
	rec := &pontoonpb.LeaseRecord{}
	if err := proto.Unmarshal(value, rec); err != nil || !bytes.Equal(key, endedKey(rec)) {
		return fmt.Errorf("unreadable record of an ended lease at %s", ids.KeyString(key))
	}
	queue := e.queueOf(rec)
	*queue = append(*queue, rec)
	return nil
}

func (e *endedLeases) sort() {
	byEnd := func(a, b *pontoonpb.LeaseRecord) int { return cmp.Compare(a.Ended, b.Ended) }
	slices.SortStableFunc(e.short, byEnd)
	slices.SortStableFunc(e.long, byEnd)
}
