package participant

import (
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/pontoon-kv/pontoon/multiraft/transport"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	"github.com/pontoon-kv/pontoon/rangegroup/internal/locktable"
)

func TestLockedSpansAreMerged(t *testing.T) {
	tab := newTable()
	for i := range 1000 {
		k := fmt.Sprintf("%04d", i)
		h := &preparedTxn{commitAfter: ids.Revision(10 + i%7), spans: []ids.Span{ids.UserSpan([]byte(k), nil)}}
		h.Attempt = ids.Attempt{Seq: uint64(i + 1)}
		tab.unsettled[h.Attempt] = h
	}
	ls := tab.Locked(16)
	if len(ls) > lockedSpansMax.Get() {
		t.Fatalf("%d spans", len(ls))
	}
	for i := range 1000 {
		k := ids.UserKey(fmt.Appendf(nil, "%04d", i))
		floor := ids.Revision(10 + i%7)
		if floor == 16 {
			continue
		}
		if !slices.ContainsFunc(ls, func(l LockedSpan) bool { return l.Span.Contains(k) && l.CommitAfter <= floor }) {
			t.Fatalf("lock %d is not covered", i)
		}
	}
	if got := tab.Locked(10); len(got) != 0 {
		t.Errorf("a claim at the floor lists %d locks", len(got))
	}
}

// TestClaimOfLongKeysFitsIntoMessages: claims go to other nodes, those of many ranges together. However long
// the locked keys are, one claim takes little of a message, and covers all locked keys.
func TestClaimOfLongKeysFitsIntoMessages(t *testing.T) {
	table, all := newTable(), map[string]bool{}
	for i := range uint64(200) {
		key := ids.UserKey(fmt.Appendf(nil, "%03d%s", i, strings.Repeat("x", 60<<10)))
		all[string(key)] = true
		h := newPrepared(&pontoonpb.PreparedRecord{Attempt: &pontoonpb.Attempt{Node: 9, Incarnation: 1, Seq: i + 1, Number: 1}, Floor: int64(i + 5), Locks: []*pontoonpb.TxnLock{
			lockToProto(locktable.Lock{Span: ids.Span{Start: key, End: ids.Next(key)}, Exclusive: true}),
		}}, time.Now())
		table.unsettled[h.Attempt] = h
	}
	size := 0
	for _, s := range table.Locked(1000) {
		size += len(s.Span.Start) + len(s.Span.End)
		for key := range all {
			if s.Span.Contains([]byte(key)) {
				delete(all, key)
			}
		}
	}
	if size > transport.MaxPayload/64 || len(all) > 0 {
		t.Errorf("a claim has %d bytes of locked spans, and leaves out %d keys", size, len(all))
	}
}

// TestOverdueLocksAreExact: however many other locks there are, an overdue one holds back only its own keys.
func TestOverdueLocksAreExact(t *testing.T) {
	tab := newTable()
	for i := range 2000 {
		h := &preparedTxn{commitAfter: 20, spans: []ids.Span{ids.UserSpan(fmt.Appendf(nil, "%04d", i), nil)}}
		if i%2 == 0 {
			h.commitAfter, h.reportedAt = 10, time.Now()
		}
		tab.unsettled[ids.Attempt{Seq: uint64(i + 1)}] = h
	}
	exact := slices.DeleteFunc(tab.Locked(30), func(l LockedSpan) bool { return l.CommitAfter != 10 || !l.Span.Single() })
	if len(exact) != 1000 {
		t.Errorf("%d of 1000 overdue locks are listed exactly", len(exact))
	}
}

// TestReadersPassVolatileLocks: the writes of such an attempt get their revision in the pipeline, as a put does.
func TestReadersPassVolatileLocks(t *testing.T) {
	span := ids.UserSpan([]byte("k"), nil)
	for _, volatile := range []bool{false, true} {
		lock := lockToProto(locktable.Lock{Span: span, Exclusive: true})
		h := newPrepared(&pontoonpb.PreparedRecord{Locks: []*pontoonpb.TxnLock{lock}}, time.Now())
		if volatile {
			newWorld(t).load().makeVolatile(&Step{prepares: h}, span.Start)
		}
		if waits := h.writes([]ids.Span{span}); waits == volatile {
			t.Errorf("volatile: %v, and a reader waits: %v", volatile, waits)
		}
	}
}
