package api

import (
	"cmp"
	"context"
	"errors"
	"math"
	"runtime"
	"sync"
	"sync/atomic"
	"time"

	"github.com/pontoon-kv/pontoon/api/inflight"
	"github.com/pontoon-kv/pontoon/api/sendbuf"
	"github.com/pontoon-kv/pontoon/internal/flow/budget"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/rangegroup/eval"
	"github.com/pontoon-kv/pontoon/router"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/mvccpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/protobuf/proto"
)

const (
	// smallKeys is the limit of keys up to which a read counts as small.
	smallKeys = 10
	// wholeCopies is the memory that a list takes per byte of its response, if it is not read in pieces: its keys, the
	// encoded response, and garbage.
	wholeCopies = 3
	// pieceBytes is the size of the pieces in which a list is read.
	pieceBytes = 512 << 10
	// chunkBytes is what a list takes besides its answer: the first pieces may be larger, and what was read
	// is garbage for a while.
	chunkBytes = 4 << 20
	// wholePageBytes is the size up to which a page takes less memory whole than in pieces.
	wholePageBytes = chunkBytes / (wholeCopies - 1)
	// restartsMax is how often a list starts over because the history of its revision was removed.
	restartsMax = 3
)

// isSmall reports whether a read has few keys in memory. One that sorts first may hold more than its limit.
func isSmall(r *pb.RangeRequest) bool {
	return len(r.RangeEnd) == 0 || r.CountOnly || r.Limit > 0 && r.Limit <= smallKeys && !readsAll(r)
}

// readsAll reports whether a read visits all keys of its span, whatever its limit.
func readsAll(r *pb.RangeRequest) bool { return eval.PlanRange(r).Limit == 0 }

// isList reports whether a request of any kind is a read that may have a large answer.
func isList(req any) bool {
	r, ok := req.(*pb.RangeRequest)
	return ok && !isSmall(r)
}

// small serves a read with few keys. If its response is large, and unread ones have taken the memory for those, it
// drops the response, waits for that memory, and reads again.
func (svc *Services) small(ctx context.Context, r *pb.RangeRequest, turn *inflight.Ticket) (*pb.RangeResponse, error) {
	resp, err := svc.readSmall(ctx, r)
	if err != nil || svc.maySend(resp) {
		return resp, err
	}
	turn.Done(nil) // other reads must not wait behind this one
	g, err := svc.memory.Take(ctx, budget.Responses, svc.flowOf(ctx, r.Key), int64(proto.Size(resp)))
	if err != nil {
		return nil, svc.refused(ctx, err)
	}
	defer g.Done() // the transport counts the response next
	// A copy counts as a new read. The original would keep the timeout of its first attempt, which may be over.
	return svc.readSmall(ctx, proto.CloneOf(r))
}

// maySend reports whether a response is too small to count, or there is memory for it until its client has read it.
func (svc *Services) maySend(resp *pb.RangeResponse) bool {
	return sendbuf.SizeOf(resp) < sendbuf.CountedBytes || svc.hasRoom(resp)
}

// readSmall reads few keys, with the memory that reading them takes.
func (svc *Services) readSmall(ctx context.Context, r *pb.RangeRequest) (*pb.RangeResponse, error) {
	for bytes := readBytes + min(wholeCopies*svc.sizes.small.Load(), svc.memory.Most(budget.Reads)/2); ; {
		grant, err := svc.admit(ctx, budget.Reads, bytes)
		if err != nil {
			return nil, err
		}
		resp, err := svc.client.Read(ctx, r)
		if err == nil {
			svc.sizes.noteSmall(resp)
		}
		fits := err != nil || covers(&grant, resp)
		grant.Done()
		if fits {
			return resp, err
		}
		bytes = int64(proto.Size(resp)) // the values are large: drop them, wait for that much memory, and read again
	}
}

// list serves a read that may have a large answer. Most answers are small all the same, so it first tries with
// little memory, unless the previous page was large.
func (svc *Services) list(ctx context.Context, r *pb.RangeRequest, turn *inflight.Ticket) (*pb.RangeResponse, error) {
	if last := svc.sizes.lastPage(r); last > int64(svc.cfg.FirstReadBytes) && svc.memory.Has(budget.Lists, last+chunkBytes) {
		turn.Done(nil)
		return svc.large(ctx, r, last/r.Limit+1)
	}
	grant, err := svc.admit(ctx, budget.Reads, 2*int64(svc.cfg.FirstReadBytes))
	if err != nil {
		return nil, err
	}
	resp, each, err := svc.client.ReadSome(ctx, r, svc.cfg.FirstReadBytes)
	grant.Done()
	if err != nil || resp != nil && svc.maySend(resp) {
		return resp, err
	}
	if resp != nil {
		each = proto.Size(resp) / len(resp.Kvs)
	}
	turn.Done(nil) // large lists have their own lane, so that small ones do not wait for them
	return svc.large(ctx, r, int64(each))
}

// errMore is the error of a list that needs more memory than it has asked for.
var errMore = errors.New("the list is larger than expected")

// large serves a read with a large answer. It asks for all of the memory before it reads. If that was too
// little, it gives back everything, and begins again. each is the size of a key with its value.
func (svc *Services) large(ctx context.Context, r *pb.RangeRequest, each int64) (*pb.RangeResponse, error) {
	l := &list{svc: svc, req: r, flow: svc.flowOf(ctx, r.Key)}
	l.out = sendbuf.PendingOf(ctx)
	l.expected = svc.sizes.expect(r, each)
	if r.Limit > 0 && r.Limit <= wholePageBytes/max(each, 1) {
		l.shortPage, l.expected = true, max(l.expected, (r.Limit+1)*each*5/4)
	}
	for restarts := 0; ; {
		g, err := svc.memory.Take(
			ctx, budget.Lists, l.flow, min(l.need(l.expected), svc.memory.Most(budget.Lists)),
		)
		if err != nil {
			return nil, svc.refused(ctx, err)
		}
		l.grant = g
		resp, err := l.read(ctx)
		if err == nil {
			svc.sizes.note(r, l.bytes)
			return resp, nil
		}
		l.grant.Done()
		// Nothing has been sent yet, so a list that names no revision can be read at a newer one.
		overtaken := r.Revision <= 0 && errors.Is(err, rpctypes.ErrGRPCCompacted)
		if overtaken && restarts < restartsMax {
			restarts++
			l.bytes = 0
			continue
		}
		if !errors.Is(err, errMore) {
			return nil, err
		}
		if l.shortPage = false; l.need(l.bytes) >= svc.memory.Most(budget.Lists) {
			return nil, sendbuf.TooLarge(l.need(l.bytes), svc.memory.Most(budget.Lists))
		}
		l.expected = max(l.expected, 2*l.bytes)
		l.bytes = 0
	}
}

// list is a read with a large answer.
type list struct {
	svc       *Services
	req       *pb.RangeRequest
	flow      budget.Flow
	out       *sendbuf.Pending // nil: the caller is in this process
	grant     budget.Grant
	expected  int64 // size of the answer
	bytes     int64 // the encoded size of the response so far
	shortPage bool  // the answer is expected to have at most wholePageBytes
}

func (l *list) inPieces() bool { return !l.shortPage && l.streamable() }

// streamable reports whether the list can be read and encoded piece by piece. Each piece is then in memory only
// once. A serializable read uses only what this node has, and so it reads all at once.
func (l *list) streamable() bool {
	r, q := l.req, eval.PlanRange(l.req)
	return l.out != nil && !r.Serializable && r.SortTarget == pb.RangeRequest_KEY &&
		r.SortOrder != pb.RangeRequest_DESCEND && !q.Filtered()
}

// need returns the memory for an answer of some bytes.
func (l *list) need(bytes int64) int64 {
	if l.inPieces() {
		return bytes + chunkBytes
	}
	return wholeCopies * bytes
}

// holds reports whether the reserved memory covers what was read, and tries to reserve more if not.
func (l *list) holds() bool {
	more := l.need(l.bytes) - l.grant.Bytes()
	return more <= 0 || l.grant.More(max(more, l.grant.Bytes()/4)) || l.grant.More(more)
}

func (l *list) read(ctx context.Context) (_ *pb.RangeResponse, err error) {
	turn, err := l.svc.awaitTurn(ctx, scanCost, 0, func() inflight.Lane { return readLane(l.svc.client, l.req, inflight.Large) })
	if err != nil {
		return nil, err
	}
	defer func() { turn.Done(err) }()
	if !l.inPieces() {
		return l.readWhole(ctx)
	}
	list := l.out.NewList(ctx, l.req.KeysOnly, l.svc.client.Read)
	resp, err := l.svc.client.ReadPieces(ctx, l.req, pieceBytes, func(kvs []*mvccpb.KeyValue) error {
		if err := list.Add(kvs); err != nil {
			return err
		}
		if l.bytes = list.Bytes(); !l.holds() {
			return errMore
		}
		runtime.Gosched() // let writes run first: they need a processor often, but never for long
		return nil
	})
	if err != nil {
		list.Abort()
		return nil, err
	}
	list.Finish(cmp.Or(l.req.Revision, resp.Header.Revision), l.grant)
	return resp, nil
}

func (l *list) readWhole(ctx context.Context) (*pb.RangeResponse, error) {
	most := max(1, l.grant.Bytes()/wholeCopies)
	if l.svc.memory.Limit() == 0 {
		most = math.MaxInt
	}
	resp, bytes, err := l.svc.client.ReadGrowing(ctx, l.req, int(most), func(bytes int) bool {
		l.bytes = int64(bytes)
		return (!l.streamable() || bytes <= 2*wholePageBytes) && l.holds()
	})
	if l.bytes = int64(bytes); err != nil {
		return nil, err
	}
	if resp == nil {
		l.bytes = max(l.bytes, most+1)
		return nil, errMore
	}
	if l.out == nil {
		l.grant.Done() // the caller has it now
		return resp, nil
	}
	l.out.Whole(ctx, l.grant)
	return resp, nil
}

// readTxn serves a Txn that only reads. Like a list, it never waits while it holds memory: if that is short,
// it drops what it has read, waits for twice as much, and begins again.
func (svc *Services) readTxn(ctx context.Context, m *router.Mutation) (proto.Message, error) {
	memory := &eval.Allowance{Broker: svc.memory, Class: budget.Lists}
	for m.Memory = memory; ; {
		resp, err := svc.client.Write(ctx, m)
		memory.Grant.Done()
		if err == nil || memory.Short == 0 {
			return resp, err
		}
		flow, bytes := svc.flowOf(ctx, ids.EtcdKey(m.Span.Start)), min(2*memory.Short, svc.memory.Most(budget.Lists))
		if memory.Grant, err = svc.memory.Take(ctx, budget.Lists, flow, bytes); err != nil {
			return nil, svc.refused(ctx, err)
		}
		memory.Reuse()
	}
}

// sizes predicts how large the answers to lists are. Most lists are repeated, so the last answer to the same request is
// the best estimate. For a new one, the engine's estimate is corrected by how wrong such estimates were lately: data is
// compressed on the disk, and has a history there.
type sizes struct {
	span  func(ids.Span) int64 // the engine's estimate
	least int64                // the size to expect if there is no estimate
	// small is the moving average of the responses with few keys. Reads reserve it in advance, since otherwise
	// thousands could be reading large values before the first finds that memory is short.
	small atomic.Int64

	mu    sync.Mutex
	last  map[listKey]listSize // guarded by mu
	ratio float64              // guarded by mu: the recent ratio of actual sizes to the engine's estimates
}

type listKey struct {
	key, end string
	limit    int64
	keysOnly bool
	all      bool // the limit is applied after all keys are read
}

type listSize struct {
	bytes int64
	at    time.Time
}

const (
	// The response sizes of at most sizesMax requests are remembered, each for at most sizeFor.
	sizesMax = 1024
	sizeFor  = 10 * time.Minute
)

func keyOfList(r *pb.RangeRequest) listKey {
	return listKey{string(r.Key), string(r.RangeEnd), r.Limit, r.KeysOnly, readsAll(r)}
}

// keyOfPages is the same for all pages of a list: it omits the bound that moves.
func keyOfPages(r *pb.RangeRequest) listKey {
	key := keyOfList(r)
	if eval.PlanRange(r).Reverse {
		key.end = ""
	} else {
		key.key = ""
	}
	return key
}

// lastPage returns the size of the previous page of a list, or 0 if it is unknown.
func (s *sizes) lastPage(r *pb.RangeRequest) int64 {
	if r.Limit <= 0 {
		return 0
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	if last := s.last[keyOfPages(r)]; time.Since(last.at) < sizeFor {
		return last.bytes
	}
	return 0
}

// expect returns the expected size of an answer. each is the size of a key with its value.
func (s *sizes) expect(r *pb.RangeRequest, each int64) int64 {
	s.mu.Lock()
	last, ratio := s.last[keyOfList(r)], s.ratio
	s.mu.Unlock()
	top := eval.PlanRange(r).Top // a selection holds more keys along the way than at its end
	if top.Keep == 0 && last.bytes > 0 && time.Since(last.at) < sizeFor {
		return last.bytes + last.bytes/16
	}
	bytes := s.least
	if !r.KeysOnly {
		bytes = max(bytes, int64(float64(s.span(ids.UserSpan(r.Key, r.RangeEnd)))*max(ratio, 1)))
	}
	if !readsAll(r) {
		bytes = min(bytes, r.Limit*each)
	}
	if top.Keep > 0 {
		// One range's selection is merged with that of the earlier ones.
		bytes = min(max(bytes, 2*last.bytes), 2*top.PeakBytes(each))
	}
	return bytes
}

// noteSmall adds a response with few keys to their average. Those that need no memory of their own count as empty.
func (s *sizes) noteSmall(resp *pb.RangeResponse) {
	bytes := int64(0)
	if sendbuf.SizeOf(resp) >= sendbuf.CountedBytes {
		bytes = int64(proto.Size(resp))
	}
	if old := s.small.Load(); old != bytes {
		s.small.Store((3*old + bytes) / 4) // a lost update does no harm
	}
}

// note remembers the size of an answer.
func (s *sizes) note(r *pb.RangeRequest, bytes int64) {
	estimate := int64(0)
	if !r.KeysOnly && r.Limit == 0 {
		estimate = s.span(ids.UserSpan(r.Key, r.RangeEnd))
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.last == nil {
		s.last = map[listKey]listSize{}
	}
	if estimate > 0 {
		s.ratio = (3*s.ratio + float64(bytes)/float64(estimate)) / 4
	}
	if s.rememberLocked(keyOfList(r), bytes); r.Limit > 0 {
		s.rememberLocked(keyOfPages(r), bytes)
	}
}

func (s *sizes) rememberLocked(key listKey, bytes int64) {
	if _, known := s.last[key]; !known && len(s.last) >= sizesMax {
		for other := range s.last { // evict an arbitrary entry
			delete(s.last, other)
			break
		}
	}
	s.last[key] = listSize{bytes, time.Now()}
}
