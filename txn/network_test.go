package txn

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"math/rand/v2"
	"slices"
	"time"

	"github.com/pontoon-kv/pontoon/internal/clock"
	"github.com/pontoon-kv/pontoon/internal/flow/pace"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	"github.com/pontoon-kv/pontoon/proto/wire"
	"github.com/pontoon-kv/pontoon/rangegroup/eval"
	"github.com/pontoon-kv/pontoon/storage"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/mvccpb"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"
)

var _ Net = (*node)(nil)

var errLost = errors.New("connection lost")

// travel delays a message. It returns false if ctx ends first, or if the node dies or is cut off, which looks
// the same.
func (n *node) travel(ctx context.Context) bool {
	w := n.w
	d := time.Duration(0)
	if w.faults.delay > 0 {
		d = time.Duration(w.roll(int(w.faults.delay/time.Microsecond))) * time.Microsecond
	}
	if w.chance(func(f *faults) float64 { return f.slow }) {
		d += time.Duration(w.roll(4000)) * time.Millisecond
	}
	if !clock.Sleep(ctx, d) {
		return false
	}
	for {
		w.mu.Lock()
		dead, cut := n.dead, n.cutLocked()
		w.mu.Unlock()
		switch {
		case dead:
			<-ctx.Done()
			return false
		case cut <= 0:
			return true
		case !clock.Sleep(ctx, cut):
			return false
		}
	}
}

// cutLocked returns how long the node is still cut off.
func (n *node) cutLocked() time.Duration {
	if time.Now().Before(n.cutFrom) {
		return 0
	}
	return time.Until(n.cut)
}

type stepAnswer struct {
	reply proto.Message
	err   error
}

// Step implements Net.
func (n *node) Step(
	ctx context.Context, key []byte, kind pontoonpb.RangeCall_Kind, req, reply proto.Message, retry bool,
) error {
	n.w.mu.Lock()
	n.w.steps[kind]++
	n.w.mu.Unlock()
	if n.w.leaderless.Contains(key) {
		<-ctx.Done()
		return ctx.Err()
	}
	if n.w.intercept != nil {
		if done, err := n.w.intercept(ctx, key, req, reply); done {
			return err
		}
	}
	if p, ok := req.(*pontoonpb.PrepareRequest); ok {
		n.w.mu.Lock()
		if n.w.unsure[attemptName(p)+string(startOf(p))] {
			n.w.failLocked("%v is prepared once more after an unknown outcome", p.Attempt)
		}
		n.w.mu.Unlock()
		if n.w.race.lost(p, reply) {
			return nil
		}
	}
	for {
		err := n.stepOnce(ctx, key, req, reply)
		var wrong *ids.WrongRangeError
		switch {
		case err == nil, errors.As(err, &wrong), status.Code(err) == codes.ResourceExhausted:
			n.w.mu.Lock()
			n.bounds = n.w.bounds
			n.w.mu.Unlock()
			return err
		case ids.Retryable(err):
		case !retry:
			if p, ok := req.(*pontoonpb.PrepareRequest); ok {
				n.w.mu.Lock()
				n.w.unsure[attemptName(p)+string(startOf(p))] = true
				n.w.mu.Unlock()
			}
			return &ids.AmbiguousError{Reason: err.Error()}
		}
		if !clock.Sleep(ctx, 3*time.Millisecond) {
			return err
		}
	}
}

// stepOnce sends a step once. If the error is not Retryable, the outcome of the step is unknown.
func (n *node) stepOnce(ctx context.Context, key []byte, req, reply proto.Message) error {
	w := n.w
	req = proto.Clone(req)
	answers := make(chan stepAnswer, 4)
	deliver := func() {
		w.mu.Lock()
		defer w.mu.Unlock()
		if _, leader := w.leaderLocked(key); leader == nil || leader.dead {
			answers <- stepAnswer{err: &ids.NotLeaderError{}}
			return
		}
		w.handleLocked(key, req, func(m proto.Message, err error) { answers <- stepAnswer{m, err} })
	}
	_, prepare := req.(*pontoonpb.PrepareRequest)
	if w.chance(func(f *faults) float64 { return f.lost }) {
		switch w.roll(3) {
		case 0: // is lost
		case 1: // arrives late, when no caller waits for its answer
			late := time.Duration(w.roll(5000)) * time.Millisecond
			time.AfterFunc(late, deliver)
		case 2: // the answer is lost; the step arrives twice, unless it must not be repeated
			if !n.travel(ctx) {
				return ctx.Err()
			}
			deliver()
			if !prepare {
				time.AfterFunc(time.Duration(w.roll(3000))*time.Millisecond, deliver)
			}
		}
		clock.Sleep(ctx, time.Duration(w.roll(200))*time.Millisecond)
		return errLost
	}
	if !n.travel(ctx) || prepare && !clock.Sleep(ctx, w.slowTo[fmt.Sprintf("%d:%s", n.id, ids.EtcdKey(key))]) {
		return &ids.UnavailableError{Reason: "not sent"}
	}
	deliver()
	select {
	case a := <-answers:
		w.mu.Lock()
		if r, ok := req.(*pontoonpb.CommitRequest); ok && w.forgetCommit {
			w.forgetNowLocked(r)
			late := w.abortForgotten
			w.mu.Unlock()
			if late {
				clock.Sleep(ctx, 12*time.Second)
			}
			return errLost
		}
		broken := n.cutLocked() > 0
		w.mu.Unlock()
		if !n.travel(ctx) || broken {
			return errLost
		}
		if a.err != nil {
			return a.err
		}
		proto.Reset(reply)
		proto.Merge(reply, a.reply)
		return nil
	case <-ctx.Done():
		return errLost
	}
}

func attemptName(p *pontoonpb.PrepareRequest) string {
	return string(wire.AttemptFromProto(p.Attempt).Append(nil))
}

// Locate implements Net. Its answer may be out of date.
func (n *node) Locate(ctx context.Context, span ids.Span) ([]*ids.Descriptor, error) {
	if n.w.unlocatable.Contains(span.Start) && !n.w.routeCached.Swap(false) {
		if n.w.routeLost {
			<-ctx.Done()
		}
		return nil, &ids.UnavailableError{Reason: "no route"}
	}
	n.w.mu.Lock()
	defer n.w.mu.Unlock()
	var out []*ids.Descriptor
	for i := range n.bounds {
		_, s := owner(n.bounds, n.bounds[i])
		if s.Overlaps(span) {
			d := &ids.Descriptor{ID: ids.RangeID(i + 1), Span: s, Replicas: []ids.ReplicaDesc{{Node: 1}}}
			out = append(out, d)
		}
	}
	return out, ctx.Err()
}

// NodeCall implements Net.
func (n *node) NodeCall(ctx context.Context, to ids.NodeID, call *pontoonpb.TxnNodeCall) (*pontoonpb.TxnNodeReply, error) {
	w := n.w
	if w.chance(func(f *faults) float64 { return f.nodeCalls }) || !n.travel(ctx) {
		return nil, errLost
	}
	w.mu.Lock()
	other := w.nodes[to]
	w.mu.Unlock()
	if other == nil {
		return nil, errLost
	}
	// A restart resets the connections of the old process.
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	defer context.AfterFunc(other.process, cancel)()
	if !other.travel(ctx) {
		return nil, errLost
	}
	payload, err := proto.Marshal(call)
	if err != nil {
		return nil, err
	}
	reply := &pontoonpb.TxnNodeReply{}
	other.svc.HandleNode(n.id, payload, func(b []byte, e error) {
		if err = e; err == nil {
			err = proto.Unmarshal(b, reply)
		}
	})
	return reply, err
}

// Alive implements Net.
func (n *node) Alive(id ids.NodeID) bool {
	n.w.mu.Lock()
	defer n.w.mu.Unlock()
	o := n.w.nodes[id]
	cut := o.cutLocked() > 0 && time.Since(o.cutFrom) > time.Second
	return !cut && !(o.dead && time.Since(o.died) > time.Second)
}

// Leader returns the range of a key and its leader. Only a mutant asks for it.
func (n *node) Leader(key []byte) (ids.Span, ids.NodeID) {
	if n.w.routeLost && n.w.unlocatable.Contains(key) {
		return ids.Span{}, 0
	}
	n.w.mu.Lock()
	defer n.w.mu.Unlock()
	_, span := owner(n.w.bounds, key)
	return span, n.w.leaders[string(span.Start)]
}

// MayBeLeaderless implements Net.
func (n *node) MayBeLeaderless(key []byte) bool {
	if ids.LeaseSpan.Contains(key) {
		return false
	}
	n.w.mu.Lock()
	_, leader := n.w.leaderLocked(key)
	n.w.mu.Unlock()
	return leader == nil || !n.Alive(leader.id) || n.w.leaderless.Contains(key)
}

// Current implements Net.
func (n *node) Current() ids.Revision {
	n.w.mu.Lock()
	defer n.w.mu.Unlock()
	return max(n.w.current-ids.Revision(n.w.rnd.IntN(3)), 1)
}

// Confirm implements Net.
func (n *node) Confirm(ctx context.Context) (current, floor ids.Revision, err error) {
	if !n.travel(ctx) {
		return 0, 0, ctx.Err()
	}
	n.w.mu.Lock()
	defer n.w.mu.Unlock()
	return n.w.current, -1, nil
}

// view is Config.View. It need not wait for other transactions, because its caller has locked the keys.
func (n *node) view(ctx context.Context, _ proto.Message, _ []ids.Span, fn func(eval.Pager) error) error {
	current, _, err := n.Confirm(ctx)
	if err != nil {
		return err
	}
	return fn(&pager{bound: ids.UserKey([]byte("h")), rnd: rand.New(rand.NewPCG(uint64(current), 0)),
		state: func(span ids.Span, _ ids.Revision) []*mvccpb.KeyValue {
			n.w.mu.Lock()
			defer n.w.mu.Unlock()
			return n.w.stateLocked(span, current)
		}})
}

// ReadTxn implements Net.
func (n *node) ReadTxn(ctx context.Context, _ *pb.TxnRequest) (*pb.TxnResponse, bool, error) {
	return n.w.race.read(ctx)
}

// RaiseCommitAfter implements Pusher.
func (n *node) RaiseCommitAfter(_ ids.RangeID, a ids.Attempt, after ids.Revision) {
	n.w.mu.Lock()
	defer n.w.mu.Unlock()
	for _, l := range n.w.locks {
		if l.attempt == a {
			l.commitAfter = max(l.commitAfter, after)
		}
	}
}

// Range implements Net, for reads that name a revision. It waits until no lock can change the result any
// more.
func (n *node) Range(ctx context.Context, r *pb.RangeRequest) (*pb.RangeResponse, error) {
	w := n.w
	span, at := ids.UserSpan(r.Key, r.RangeEnd), ids.Revision(r.Revision)
	for {
		if !n.travel(ctx) {
			return nil, ctx.Err()
		}
		w.mu.Lock()
		if !slices.ContainsFunc(w.locks, func(l *lock) bool { return l.commitAfter < at && l.span.Overlaps(span) }) {
			defer w.mu.Unlock()
			kvs := w.stateLocked(span, at)
			part := eval.Part{Count: int64(len(kvs))}
			if !r.CountOnly {
				part.KVs = kvs
			}
			return eval.Assemble(r, []eval.Part{part}), nil
		}
		w.mu.Unlock()
		if !clock.Sleep(ctx, 5*time.Millisecond) {
			return nil, ctx.Err()
		}
	}
}

// ReadSome implements Net.
func (n *node) ReadSome(ctx context.Context, r *pb.RangeRequest, limit int) (*pb.RangeResponse, int, error) {
	return n.ReadWithin(ctx, r, limit)
}

// ReadWithin implements Net.
func (n *node) ReadWithin(ctx context.Context, r *pb.RangeRequest, limit int) (*pb.RangeResponse, int, error) {
	resp, err := n.Range(ctx, r)
	size := proto.Size(resp)
	if size > limit {
		return nil, size, nil
	}
	return resp, size, err
}

// Pace implements Net.
func (n *node) Pace() *pace.Meter { return new(pace.Meter) }

// stateLocked returns the keys of a span at a revision.
func (w *world) stateLocked(span ids.Span, at ids.Revision) (kvs []*mvccpb.KeyValue) {
	state := map[string]storage.Version{}
	for _, e := range w.history {
		if old := state[e.key]; e.revision <= at && span.Contains([]byte(e.key)) &&
			(e.revision > old.Mod || e.revision == old.Mod && e.op > old.Op) {
			state[e.key] = e.version
		}
	}
	for _, key := range slices.Sorted(maps.Keys(state)) {
		if v := state[key]; !v.Tombstone {
			kvs = append(kvs, &mvccpb.KeyValue{Key: ids.EtcdKey([]byte(key)), CreateRevision: int64(v.Create),
				ModRevision: int64(v.Mod), Version: v.Version, Lease: v.Lease, Value: v.Value})
		}
	}
	return kvs
}
