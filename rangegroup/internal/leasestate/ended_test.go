package leasestate

import (
	"math/rand/v2"
	"slices"
	"testing"

	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	"github.com/pontoon-kv/pontoon/proto/wire"
	"github.com/pontoon-kv/pontoon/storage"
	"google.golang.org/protobuf/proto"
)

// storedTable is a table whose steps are written to an engine.
type storedTable struct {
	*Records
	t      *testing.T
	engine *storage.Engine
}

func newStoredTable(t *testing.T) *storedTable {
	engine, err := storage.Open(storage.Config{Dir: "data", FS: vfs.NewMem(), CacheBytes: 1 << 20, MemTableBytes: 256 << 10})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = engine.Close() })
	s := &storedTable{t: t, engine: engine}
	s.reload()
	return s
}

// reload replaces the table with that of a new leader.
func (s *storedTable) reload() {
	view := s.engine.View()
	defer view.Close()
	s.Records = NewRecords(new(world).deps(), 2, 1)
	if err := s.Load(view, &ids.Descriptor{Span: ids.SystemSpan}); err != nil {
		s.t.Fatal(err)
	}
}

func (s *storedTable) evaluate(op proto.Message) *Step {
	step, err := s.Evaluate(op)
	if err != nil {
		s.t.Fatal(err)
	}
	return step
}

// drop grants a lease with a span, and returns the step that drops it.
func (s *storedTable) drop(id, ttl, ended int64) *Step {
	s.evaluate(&pontoonpb.GrantLeaseRequest{Id: id, Incarnation: rand.Uint64() | 1, Ttl: ttl})
	s.evaluate(&pontoonpb.RegisterSpanRequest{Id: id, Span: wire.SpanToProto(ids.UserSpace)})
	return s.revoke(id, ended)
}

// revoke marks a lease, and returns the step that drops it.
func (s *storedTable) revoke(id, ended int64) *Step {
	marked := s.evaluate(&pontoonpb.MarkLeaseRequest{Id: id}).Reply.(*pontoonpb.MarkLeaseReply)
	return s.evaluate(&pontoonpb.DropLeaseRequest{Id: id, Incarnation: marked.Incarnation, Ended: ended})
}

func (s *storedTable) commit(step *Step) {
	ws, batch := storage.NewWriteSet(), s.engine.NewBatch()
	defer ws.Release()
	defer batch.Close()
	step.Write(ws)
	if err := batch.ApplyWrites(ws.Bytes()); err != nil {
		s.t.Fatal(err)
	}
	if err := batch.Commit(false); err != nil {
		s.t.Fatal(err)
	}
}

// endings returns the sorted revisions of the listed leases.
func (s *storedTable) endings() (revisions []int64) {
	for _, rec := range s.list(&pontoonpb.ListLeasesRequest{Span: wire.SpanToProto(ids.LeaseSpan), Ended: true}, 0).Ended {
		revisions = append(revisions, rec.Ended)
	}
	slices.Sort(revisions)
	return revisions
}

func TestEndedLeasesAreBounded(t *testing.T) {
	s, limit := newStoredTable(t), int64(endedMax.Get())
	s.commit(s.drop(1, 86400, 0)) // as before the upgrade is finished
	s.commit(s.drop(1, 86400, 1))
	want := []int64{1}
	for revision := int64(2); revision < limit+10; revision++ {
		s.commit(s.drop(-revision%7, shortTTL, revision))
		if revision >= 10 {
			want = append(want, revision)
		}
		if revision == limit {
			s.reload()
		}
	}
	s.Undo(s.drop(1, shortTTL, limit+10))
	if got := s.endings(); !slices.Equal(got, want) {
		t.Errorf("the table has %d ended leases from %v, want the long one and the last %d short ones", len(got), got[:2], limit)
	}
	if s.reload(); !slices.Equal(s.endings(), want) {
		t.Errorf("the next leader has %d ended leases, want the same %d", len(s.endings()), len(want))
	}
}

func TestEndedLeasesInPages(t *testing.T) {
	var ended endedLeases
	const leases = 5
	for id := range int64(leases) {
		rec := &leaseRecord{id: id - 2, incarnation: 1, ttl: 1}
		rec.owner.User = string(make([]byte, listSpanBytes/2))
		ended.add(rec, 1)
	}
	var pages []int
	for span, more := ids.LeaseSpan, true; more; {
		reply := ended.list(span)
		pages, more = append(pages, len(reply.Ended)), reply.More
		span.Start = ids.Next(endedKey(reply.Ended[len(reply.Ended)-1]))
	}
	if endedMax.Get() >= leases && !slices.Equal(pages, []int{2, 2, 1}) {
		t.Errorf("the pages have %v leases", pages)
	}
}

// TestEndedLeasesHadKeys ends leases without spans. All but one have lost theirs to narrowing.
func TestEndedLeasesHadKeys(t *testing.T) {
	const unused, narrowed, inherited = 1, 2, 3 // each ends at the revision of its ID
	s := newStoredTable(t)
	for _, id := range []int64{unused, narrowed, inherited} {
		s.commit(s.evaluate(&pontoonpb.GrantLeaseRequest{Id: id, Incarnation: 1, Ttl: 86400}))
		if id != unused {
			s.commit(s.evaluate(&pontoonpb.RegisterSpanRequest{Id: id, Span: wire.SpanToProto(ids.UserSpace)}))
		}
	}
	review := s.Review(&pontoonpb.LeaseSpansRequest{Span: wire.SpanToProto(ids.LeaseSpan)})
	narrow := &pontoonpb.NarrowLeasesRequest{Token: review.Token}
	for _, from := range review.Spans {
		narrow.Spans = append(narrow.Spans, &pontoonpb.NarrowedSpan{From: from})
	}
	s.commit(s.evaluate(narrow))
	if spans := s.find(narrowed, 0).spans; len(spans) > 0 {
		t.Fatalf("narrowing has left the spans %v", spans)
	}
	s.commit(s.revoke(unused, unused))
	s.commit(s.revoke(narrowed, narrowed))
	if got, want := s.endings(), []int64{narrowed}; !slices.Equal(got, want) {
		t.Errorf("the table has the ended leases %v, want %v", got, want)
	}
	s.reload()
	s.commit(s.revoke(inherited, inherited))
	if got, want := s.endings(), []int64{narrowed, inherited}; !slices.Equal(got, want) {
		t.Errorf("the next leader has the ended leases %v, want %v", got, want)
	}
}
