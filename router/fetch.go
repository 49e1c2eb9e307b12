package router

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"sync"
	"time"

	"github.com/pontoon-kv/pontoon/internal/threshold"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	"github.com/pontoon-kv/pontoon/proto/wire"
	"github.com/pontoon-kv/pontoon/rangegroup/eval"
	"github.com/pontoon-kv/pontoon/router/replicas"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/protobuf/proto"
)

var (
	// roundBytes is the room for keys that the other nodes share in one round, and localPageBytes that of this node.
	roundBytes     = threshold.New("router.roundBytes", 4<<20, 1000)
	localPageBytes = threshold.New("router.localPageBytes", 2<<20, 300)
	// partsBytes is the size from which a call takes no further parts.
	partsBytes = threshold.New("router.partsBytes", 256<<10, 500)
)

// overlapMax limits the parts of a call that wait concurrently.
const overlapMax = 64

// part is one read of one range.
type part struct {
	route int // the index in reader.routes
	span  ids.Span
	at    ids.Revision
	q     eval.Query

	resp *pb.RangeResponse // nil if there was no room. More means that it was truncated by size.
	took time.Duration     // on the local replica
}

// small reports whether the part returns at most one key.
func (p *part) small() bool { return p.q.CountOnly || p.span.Single() }

// nodeCall has the parts that another node reads in one round. They belong to one request, so a stuck range delays no other.
type nodeCall struct {
	to     replicas.Choice
	parts  []*part
	failed int // the part that err is about
	err    error
}

// fetch is one round of a read. It makes one call to each other node, and meanwhile reads the local replicas. Each node
// reads at least one part, and stops when it is out of room.
func (rd *reader) fetch(parts []*part) error {
	local, calls := rd.byNode(parts)
	if len(calls) == 0 {
		return rd.fetchLocal(local)
	}
	withKeys := 0
	for _, call := range calls {
		if slices.ContainsFunc(call.parts, func(p *part) bool { return !p.q.CountOnly }) {
			withKeys++
		}
	}
	room, ended := rd.limit.room(roundBytes.Get()/max(withKeys, 1)), make(chan *nodeCall, len(calls))
	var running sync.WaitGroup
	defer running.Wait()
	ctx, cancel := context.WithCancel(rd.ctx.real())
	defer cancel()
	for _, call := range calls {
		running.Go(func() {
			call.failed, call.err = rd.fetchRemote(ctx, call.to, call.parts, room)
			ended <- call
		})
	}
	if err := rd.fetchLocal(local); err != nil {
		return err
	}
	for range calls {
		begun := time.Now()
		call := <-ended
		r := rd.routes[call.parts[call.failed].route]
		if rd.t.remote.add(time.Since(begun), r, call.to.Node); call.err != nil {
			return rd.fail(r, call.to.Node, call.err)
		}
	}
	return nil
}

// byNode groups parts by who reads them. A follower gets a call for each leader, because it is supervised that way.
func (rd *reader) byNode(parts []*part) (local []*part, calls []*nodeCall) {
	known := map[replicas.Choice]*nodeCall{}
	for _, p := range parts {
		r := rd.routes[p.route]
		if rd.here(r) {
			local = append(local, p)
			continue
		}
		to := rd.choose(r)
		if known[to] == nil {
			known[to] = &nodeCall{to: to}
			calls = append(calls, known[to])
		}
		known[to].parts = append(known[to].parts, p)
	}
	return local, calls
}

func (rd *reader) fetchLocal(parts []*part) error {
	if err := rd.catchUp(); err != nil {
		return err
	}
	c, room := rd.client, rd.limit.room(localPageBytes.Get())
	var ctx context.Context = &rd.ctx
	if len(parts) > 1 {
		ctx = rd.ctx.real() // they may overlap
	}
	failed, err := readParts(parts, room, c.waitsForDisk, func(i int) (*pb.RangeResponse, error) {
		p, q, begun := parts[i], parts[i].q, time.Now()
		q.Bytes, q.Partial = room, true
		got, err := c.readReplica(ctx, rd.t.start, rd.class, rd.routes[p.route].desc.ID, p.span, p.at, q)
		p.took = time.Since(begun)
		return &pb.RangeResponse{Kvs: got.KVs, Count: got.Count, More: !p.small() && sizeOf(got.KVs) > room}, err
	})
	for _, p := range parts {
		rd.t.read.add(p.took, rd.routes[p.route], c.self)
	}
	if err != nil {
		return rd.fail(rd.routes[parts[failed].route], c.self, err)
	}
	return nil
}

// readParts reads parts in order, until one fails or their keys fill room. It does not wait for those that may overlap.
// It keeps at most twice the room, or one part of any size.
func readParts(
	parts []*part, room int, overlap func(*part) bool, read func(i int) (*pb.RangeResponse, error),
) (int, error) {
	if len(parts) == 1 {
		resp, err := read(0)
		parts[0].resp = resp
		return 0, err
	}
	var mu struct {
		sync.Mutex
		used, failed int
		err          error
	}
	slots := make(chan struct{}, overlapMax)
	run := func(i int) {
		resp, err := read(i)
		mu.Lock()
		defer mu.Unlock()
		switch size := sizeOf(resp.GetKvs()); {
		case mu.err != nil:
		case err != nil:
			mu.failed, mu.err = i, err
		case mu.used == 0 || size == 0 || mu.used+size <= 2*room:
			if parts[i].resp, mu.used = resp, mu.used+size; resp.More {
				mu.used = max(mu.used, room)
			}
		default:
			mu.used = max(mu.used, room)
		}
	}
	var running sync.WaitGroup
	for i, p := range parts {
		mu.Lock()
		skip := mu.err != nil || mu.used >= room && !p.q.CountOnly
		mu.Unlock()
		switch {
		case skip:
		case overlap(p):
			slots <- struct{}{}
			running.Go(func() { run(i); <-slots })
		default:
			run(i)
		}
	}
	running.Wait()
	return mu.failed, mu.err
}

// fetchRemote has another node read parts. It does not modify the reader.
func (rd *reader) fetchRemote(ctx context.Context, to replicas.Choice, parts []*part, room int) (failed int, err error) {
	if len(parts) > 1 {
		return rd.fetchTogether(ctx, to, parts, room)
	}
	p := parts[0]
	opt := rd.optionsOf(p)
	opt.room = room
	p.resp = &pb.RangeResponse{}
	return 0, rd.client.askReplica(ctx, rd.routes[p.route], to, p.request(), opt, p.resp)
}

func (rd *reader) fetchTogether(ctx context.Context, to replicas.Choice, parts []*part, room int) (failed int, _ error) {
	opt := callPart{room: room}
	for i, size := 0, 0; i < len(parts) && size < partsBytes.Get(); i++ {
		p := parts[i]
		encoded, err := encodeCall(rd.routes[p.route].desc, pontoonpb.RangeCall_RANGE, p.request(), rd.optionsOf(p))
		if err != nil {
			return i, err
		}
		opt.parts, size = append(opt.parts, encoded), size+len(encoded)
	}
	var reply pontoonpb.MultiReply
	if err := rd.client.askReplica(ctx, rd.routes[parts[0].route], to, &pb.RangeRequest{}, opt, &reply); err != nil {
		return 0, err
	}
	for _, result := range reply.Results {
		if uint(result.Index) >= uint(len(parts)) {
			return 0, fmt.Errorf("malformed range reply: result %d for %d parts", result.Index, len(parts))
		}
		p, err := parts[result.Index], wire.ErrorFromProto(result.Error)
		if err != nil && to.Follower() {
			err = rd.client.leaders.handleFollowerError(err, rd.routes[p.route], to)
		}
		p.resp = &pb.RangeResponse{}
		if err = cmp.Or(err, proto.Unmarshal(result.Reply, p.resp)); err != nil {
			return int(result.Index), err
		}
	}
	return 0, nil
}

func (rd *reader) optionsOf(p *part) callPart {
	return callPart{
		at: p.at, span: p.span, skipCount: p.q.SkipCount, bytes: rd.limit.remoteBytes(),
		index: indexFor(&rd.claims[p.route], p.span, p.at),
	}
}

// request is the inverse of eval.PlanRange, except that a limit of one key yields two. The call carries the span, so
// the request's own only has to be valid.
func (p *part) request() *pb.RangeRequest {
	q := &p.q
	req := &pb.RangeRequest{
		Key: []byte{0}, RangeEnd: []byte{0}, CountOnly: q.CountOnly, KeysOnly: q.KeysOnly,
		MinModRevision: q.MinMod, MaxModRevision: q.MaxMod, MinCreateRevision: q.MinCreate, MaxCreateRevision: q.MaxCreate,
	}
	switch {
	case p.span.Single():
		if req.RangeEnd = nil; !q.WithValue && !q.KeysOnly && !q.CountOnly {
			req.KeysOnly, req.SortTarget = true, pb.RangeRequest_VALUE // the lease without the value; see served.read
		}
	case q.Top.Keep > 0:
		req.Limit, req.SortTarget, req.SortOrder = q.Top.Keep-1, q.Top.Target, pb.RangeRequest_ASCEND
		if q.Top.Descending {
			req.SortOrder = pb.RangeRequest_DESCEND
		}
	case q.Limit > 0:
		if req.Limit = max(1, q.Limit-1); q.Reverse {
			req.SortOrder = pb.RangeRequest_DESCEND
		}
	}
	return req
}
