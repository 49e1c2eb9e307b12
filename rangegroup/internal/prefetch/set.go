package prefetch

import (
	"bytes"
	"cmp"
	"slices"
	"sort"
	"sync"

	"github.com/pontoon-kv/pontoon/internal/flow/budget"
	"github.com/pontoon-kv/pontoon/internal/spanindex"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	"github.com/pontoon-kv/pontoon/proto/wire"
	"github.com/pontoon-kv/pontoon/rangegroup/eval"
	"github.com/pontoon-kv/pontoon/rangegroup/internal/overlay"
	"github.com/pontoon-kv/pontoon/storage"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/protobuf/proto"
)

const (
	// latest is the revision at which evaluation scans the current keys.
	latest = eval.PendingBase - 1
	// recordBytes is the memory of a scanned key, apart from its key and value.
	recordBytes = 128
	// freeBytes is how much a set may carry without the memory budget, so that a full budget fails no small request
	// that was already admitted.
	freeBytes = 4 << 10
)

// errSkipped is the result of a read that has not run.
var errSkipped = &ids.NotAppendedError{Reason: "its reads were canceled"}

// need is how much of a version a request uses.
type need uint8

const (
	needKeys need = iota
	needVersions
	needValues
)

func needOf(withValue bool) need {
	if withValue {
		return needValues
	}
	return needVersions
}

// Set is the reads of one request.
type Set struct {
	table      *Table
	points     []point // sorted by key
	scans      []*scan // sorted by compareScans; none covers another of the same revision and need
	scansByKey spanindex.List
	complete   bool // it has every read that the request can make
	// optionalBytes, if positive, is the size beyond which a Prepare leaves its scans to the coordinator.
	optionalBytes int

	mu struct {
		sync.Mutex
		keys, bytes int   // scanned keys, and the size of all that is carried
		reserved    int64 // of the memory budget
		released    bool
	}
}

// point is the read of one key.
type point struct {
	key     []byte
	need    need
	tracked *tracked

	// Set by the pool.
	version  storage.Version
	found    bool
	err      error
	valueErr error // why the version lacks its value
}

// scan is the read of a span.
type scan struct {
	set  *Set
	span ids.Span
	at   ids.Revision
	need need

	// Set by the pool.
	records []record
	err     error

	// Set by the worker: what was applied since the set was registered. The writes are newer than the deletions.
	deleted  []ids.Span
	later    map[string]*storage.Version
	laterErr error    // the writes are incomplete
	merged   []record // the records with those changes; nil if they have to be merged again
}

type record struct {
	key     []byte
	version *storage.Version
}

// Plan returns the reads of a request, or nil if there are none. Unless all is set, it leaves out the scans in the
// branches of a Txn with comparisons, which are expensive and may not be reached.
func Plan(op proto.Message, all bool) *Set {
	s := &Set{complete: true}
	s.addOp(op, true, all)
	if len(s.points)+len(s.scans) == 0 {
		return nil
	}
	slices.SortFunc(s.points, func(a, b point) int { return cmp.Or(bytes.Compare(a.key, b.key), cmp.Compare(b.need, a.need)) })
	s.points = slices.CompactFunc(s.points, func(a, b point) bool { return bytes.Equal(a.key, b.key) })
	s.dropCoveredScans()
	s.scansByKey = spanindex.NewList(len(s.scans), func(i int) ids.Span { return s.scans[i].span })
	return s
}

// compareScans orders scans by revision, need and start. The greater need comes first.
func compareScans(a, b *scan) int {
	return cmp.Or(cmp.Compare(a.at, b.at), cmp.Compare(b.need, a.need), bytes.Compare(a.span.Start, b.span.Start))
}

// dropCoveredScans sorts the scans, and leaves out those that another one can serve.
func (s *Set) dropCoveredScans() {
	planned := s.scans
	// Each scan comes after those that cover it.
	slices.SortFunc(planned, func(a, b *scan) int { return cmp.Or(compareScans(a, b), bytes.Compare(b.span.End, a.span.End)) })
	s.scans = nil
	for _, sc := range planned {
		if s.scan(sc.span, sc.at, sc.need) == nil {
			s.scans = append(s.scans, sc)
		}
	}
}

func (s *Set) addOp(op proto.Message, scans, all bool) {
	add := func(key, end []byte, at int64, n need) {
		switch {
		case len(end) == 0 && at <= 0:
			s.addPoint(ids.UserKey(key), max(n, needVersions))
		case scans:
			s.addScan(ids.UserSpan(key, end), cmp.Or(ids.Revision(max(at, 0)), latest), n)
		default:
			s.complete = false
		}
	}
	switch op := op.(type) {
	case *pb.PutRequest:
		add(op.Key, nil, 0, needOf(op.PrevKv || op.IgnoreValue))
	case *pb.DeleteRangeRequest:
		add(op.Key, op.RangeEnd, 0, needOf(op.PrevKv))
	case *pb.RangeRequest:
		n := needOf(eval.PlanRange(op).WithValue)
		if op.CountOnly {
			n = needKeys
		}
		add(op.Key, op.RangeEnd, op.Revision, n)
	case *pb.Compare:
		add(op.Key, op.RangeEnd, 0, needOf(op.Target == pb.Compare_VALUE))
	case *pb.TxnRequest:
		for _, c := range op.GetCompare() {
			s.addOp(c, scans, all)
		}
		for _, o := range slices.Concat(op.GetSuccess(), op.GetFailure()) {
			s.addOp(requestOf(o), all || scans && len(op.Compare) == 0, all)
		}
	case *pontoonpb.PrepareRequest:
		s.addPrepare(op)
	}
}

func requestOf(op *pb.RequestOp) proto.Message {
	switch o := op.GetRequest().(type) {
	case *pb.RequestOp_RequestPut:
		return o.RequestPut
	case *pb.RequestOp_RequestDeleteRange:
		return o.RequestDeleteRange
	case *pb.RequestOp_RequestRange:
		return o.RequestRange
	case *pb.RequestOp_RequestTxn:
		return o.RequestTxn
	}
	return nil
}

func (s *Set) addPrepare(op *pontoonpb.PrepareRequest) {
	s.optionalBytes = int(op.ObserveBytes)
	for _, b := range op.Expect {
		if c := new(pb.Compare); proto.Unmarshal(b, c) == nil { // evaluation reports the error
			s.addOp(c, true, true)
		}
	}
	for _, o := range op.Observe {
		switch span, n := wire.SpanFromProto(o.Span), needOf(o.Want == pontoonpb.Observe_VALUES); {
		case o.Want == pontoonpb.Observe_COUNT:
			s.addScan(span, latest, needKeys)
		case span.Single():
			s.addPoint(span.Start, n)
		default:
			s.addScan(span, latest, n)
		}
	}
}

func (s *Set) addPoint(key []byte, n need) {
	s.points = append(s.points, point{key: key, need: n, err: errSkipped})
}

func (s *Set) addScan(span ids.Span, at ids.Revision, n need) {
	if !span.Empty() {
		s.scans = append(s.scans, &scan{set: s, span: span, at: at, need: n, err: errSkipped, later: map[string]*storage.Version{}})
	}
}

// point returns the read that has a key, or nil. The set may be nil.
func (s *Set) point(key []byte, n need) *point {
	if s == nil {
		return nil
	}
	i, ok := slices.BinarySearchFunc(s.points, key, func(p point, key []byte) int { return bytes.Compare(p.key, key) })
	if !ok || s.points[i].need < n {
		return nil
	}
	return &s.points[i]
}

// scan returns a read that covers a span, or nil. The set may be nil.
func (s *Set) scan(span ids.Span, at ids.Revision, n need) *scan {
	for ; s != nil && n <= needValues; n++ {
		// Of the scans that start at or before the span, the last one reaches farthest.
		wanted := scan{span: span, at: at, need: n}
		after := sort.Search(len(s.scans), func(i int) bool { return compareScans(s.scans[i], &wanted) > 0 })
		if after == 0 {
			continue
		}
		if sc := s.scans[after-1]; sc.at == at && sc.need == n && sc.span.Covers(span) {
			return sc
		}
	}
	return nil
}

// read runs one of the reads. Its error only fails the request if evaluation gets to it.
func (s *Set) read(i int) {
	if s.reserve(0, 0) == errSkipped {
		return
	}
	view := s.table.Engine.View()
	defer view.Close()
	if i >= len(s.points) {
		s.scans[i-len(s.points)].read(view)
		return
	}
	p := &s.points[i]
	if p.version, p.found, p.err = readLatest(view, p.key, p.need); len(p.version.Value) > 0 {
		if p.valueErr = s.reserve(0, len(p.version.Value)); p.valueErr != nil {
			p.version.Value = nil
		}
	}
}

func readLatest(view *storage.View, key []byte, n need) (storage.Version, bool, error) {
	if n == needValues {
		return view.LatestValue(key)
	}
	return view.Latest(key)
}

func (sc *scan) read(view *storage.View) {
	var full error
	size := 0
	skipped := func([]byte) bool {
		full = sc.reserve(1, 0)
		return full == nil
	}
	opt := storage.ScanOptions{KeysOnly: sc.need == needKeys, WithoutValue: sc.need != needValues}
	err := view.ScanMetered(sc.span, sc.at, opt, skipped, func(key []byte, v *storage.Version) bool {
		own := clone(v, sc.need)
		sc.records = append(sc.records, record{bytes.Clone(key), own})
		full = sc.reserve(1, len(key)+len(own.Value))
		if size += len(key) + len(own.Value); sc.need != needKeys && sc.set.optionalBytes > 0 && size > sc.set.optionalBytes {
			full = eval.ErrManyWrites
		}
		return full == nil
	})
	if sc.err = cmp.Or(err, full); sc.err != nil {
		sc.records = nil
	}
}

// reserve is Set.reserve, but a lack of memory does not fail a request that can do without the scan.
func (sc *scan) reserve(keys, size int) error {
	err := sc.set.reserve(keys, size)
	if err != nil && sc.set.optionalBytes > 0 {
		return eval.ErrManyWrites
	}
	return err
}

// reserve accounts for more carried data. It returns eval.ErrManyWrites beyond what one request may scan.
func (s *Set) reserve(keys, size int) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.mu.keys += keys
	s.mu.bytes += size
	switch more := int64(s.mu.keys*recordBytes+s.mu.bytes-freeBytes) - s.mu.reserved; {
	case s.mu.released:
		return errSkipped
	case overlay.ExceedsScan(s.mu.keys, s.mu.bytes):
		return eval.ErrManyWrites
	case more <= 0:
	case s.table.Memory.Try(budget.Writes, more):
		s.mu.reserved += more
	default:
		return rpctypes.ErrGRPCRequestTooManyRequests
	}
	return nil
}

// Release frees a fetched set, and cancels its remaining reads. The worker calls it once.
func (s *Set) Release() {
	s.table.forget(s)
	s.mu.Lock()
	defer s.mu.Unlock()
	s.mu.released = true
	s.table.Memory.Count(budget.Writes, -s.mu.reserved)
}
