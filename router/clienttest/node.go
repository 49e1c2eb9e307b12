package clienttest

import (
	"context"
	"errors"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/pontoon-kv/pontoon/internal/flow/budget"
	"github.com/pontoon-kv/pontoon/internal/flow/pace"
	"github.com/pontoon-kv/pontoon/internal/peer/multicall"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	"github.com/pontoon-kv/pontoon/proto/wire"
	"github.com/pontoon-kv/pontoon/rangegroup"
	"github.com/pontoon-kv/pontoon/rangegroup/eval"
	"github.com/pontoon-kv/pontoon/rangegroup/request"
	"github.com/pontoon-kv/pontoon/router"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"
)

// Errors of a call to another node.
var (
	ErrNotSent = errors.New("fake: not sent")
	ErrLost    = errors.New("fake: connection lost")
)

// Node has the replicas of a node, its transport and its client. Functions and flags are set while no request
// runs; nil functions do nothing.
type Node struct {
	ID     ids.NodeID
	Client *router.Client
	Txner  router.Txner   // NoTxns at first
	Memory *budget.Broker // of the next client

	// OnWrite and OnConfirm are called before a request is served. If they return an error, the request fails
	// with it. hold delays the answer.
	OnWrite   func(req rangegroup.Request) error
	OnConfirm func() (hold <-chan struct{}, err error)
	// OnSubmit gets the requests instead of the replicas. It may answer them later.
	OnSubmit func(done func(proto.Message, error))
	// OnCall is called for each call to another node. If it returns an error, the caller gets that. deliver
	// says whether the other node gets the call all the same.
	OnCall func(to ids.NodeID, kind router.CallKind, payload []byte) (err error, deliver bool)
	// OnApply is called when the replicas have applied something.
	OnApply func()
	// Handlers serve the calls that are not for ranges.
	Handlers map[router.CallKind]Handler

	Fence       uint64      // the Claim.Fence of the node's claims
	Stalled     ids.RangeID // a range whose replica on this node applies nothing
	Ignorant    bool        // LocalClaim derives no claim from a replica's applied state
	Dead        atomic.Bool // other nodes do not hear from this one
	NoSequencer atomic.Bool // exchanges with the sequencer wait until their context ends
	Meter       pace.Meter  // a linger makes the node saturated

	c     *Cluster
	steps multicall.Server
	mu    struct {
		sync.Mutex
		applied ids.Revision
		changed chan struct{} // closed when applied changes
		claims  map[ids.RangeID]rangegroup.Claim
		calls   map[router.CallKind]int
	}
}

// Handler serves the calls of one kind.
type Handler = func(from ids.NodeID, payload []byte, reply func([]byte, error))

// Anonymous is a router.Config.Caller that knows no client.
func Anonymous(context.Context) (address, user string) { return "", "" }

// NoTxns is a router.Txner that rejects every request.
type NoTxns struct{}

// Execute implements router.Txner.
func (NoTxns) Execute(context.Context, proto.Message, eval.Spans) (proto.Message, error) {
	return nil, status.Error(codes.Unimplemented, "fake: no transactions over several ranges")
}

// Open gives the node a new client.
func (n *Node) Open(cfg router.Config) {
	if n.Client != nil {
		n.Client.Close()
	}
	cfg.Node = n.ID
	if cfg.Caller == nil {
		cfg.Caller = Anonymous
	}
	client, err := router.New(cfg, router.Deps{
		Ranges: n, Sender: n, Directory: n.c, Sequencer: n.Sequencer(), Memory: n.Memory,
	})
	if err != nil {
		n.c.t.Fatal(err)
	}
	n.Client = client
}

// Delete executes a delete request as package router does.
func (n *Node) Delete(ctx context.Context, r *pb.DeleteRangeRequest) (*pb.DeleteRangeResponse, error) {
	if err := eval.CheckDelete(r, eval.DefaultLimits); err != nil {
		return nil, err
	}
	m := router.DeleteMutation(r)
	return write[*pb.DeleteRangeResponse](ctx, n, &m)
}

// Txn executes a transaction as package router does.
func (n *Node) Txn(ctx context.Context, r *pb.TxnRequest) (*pb.TxnResponse, error) {
	if err := eval.CheckTxn(r, eval.DefaultLimits); err != nil {
		return nil, err
	}
	m := router.TxnMutation(r)
	return write[*pb.TxnResponse](ctx, n, &m)
}

// write executes a mutation. Like package router, it notes the revision that the client of this node sees.
func write[R interface {
	proto.Message
	GetHeader() *pb.ResponseHeader
}](ctx context.Context, n *Node, m *router.Mutation) (resp R, err error) {
	m.Txner = n.Txner
	out, err := n.Client.Write(ctx, m)
	if err != nil {
		return resp, err
	}
	resp = out.(R)
	n.Client.NoteAnswered(resp.GetHeader().GetRevision())
	return resp, nil
}

// Put puts a key and returns the revision.
func (n *Node) Put(t testing.TB, key, value string) int64 {
	t.Helper()
	m := router.PutMutation(&pb.PutRequest{Key: []byte(key), Value: []byte(value)})
	resp, err := write[*pb.PutResponse](context.Background(), n, &m)
	if err != nil {
		t.Fatalf("put %s: %v", key, err)
	}
	return resp.Header.Revision
}

// Get executes a range request.
func (n *Node) Get(t testing.TB, req *pb.RangeRequest) *pb.RangeResponse {
	t.Helper()
	resp, err := n.Client.Range(context.Background(), req)
	if err != nil {
		t.Fatalf("range %v: %v", req, err)
	}
	return resp
}

// Stream executes a range request that has passed the checks, and returns its chunks.
func (n *Node) Stream(req *pb.RangeRequest) (chunks []*pb.RangeResponse, err error) {
	err = n.Client.Stream(context.Background(), req, func(chunk *pb.RangeResponse) error {
		chunks = append(chunks, chunk)
		return nil
	})
	return chunks, err
}

// Apply lets the replicas catch up to a revision.
func (n *Node) Apply(to ids.Revision) {
	n.mu.Lock()
	if to > n.mu.applied {
		n.mu.applied = to
		close(n.mu.changed)
		n.mu.changed = make(chan struct{})
	}
	n.mu.Unlock()
	if n.OnApply != nil {
		n.OnApply()
	}
}

// Applied returns the revision up to which the replicas have applied everything.
func (n *Node) Applied() ids.Revision {
	n.mu.Lock()
	defer n.mu.Unlock()
	return n.mu.applied
}

// refusal returns the node's error if it does not lead a range, or not in that generation.
func (n *Node) refusal(id ids.RangeID, gen ids.Generation) error {
	d := n.c.Range(id)
	if d == nil {
		return &ids.WrongRangeError{Range: id}
	}
	if _, here := d.On(n.ID); !here {
		return n.wrongRange(id)
	}
	if leader := n.c.Leader(id); leader != n.ID {
		return &ids.NotLeaderError{Range: id, Leader: leader}
	}
	if gen != d.Generation {
		return n.wrongRange(id)
	}
	return nil
}

func (n *Node) wrongRange(id ids.RangeID) error {
	return &ids.WrongRangeError{Range: id, Descriptors: n.c.Ranges()}
}

// Submit implements router.Ranges.
func (n *Node) Submit(req rangegroup.Request, done func(proto.Message, error)) {
	if n.OnSubmit != nil {
		n.OnSubmit(done)
		return
	}
	if n.OnWrite != nil {
		if err := n.OnWrite(req); err != nil {
			done(nil, err)
			return
		}
	}
	if err := n.refusal(req.Range, req.Generation); err != nil {
		done(nil, err)
		return
	}
	kind := request.For(req.Op)
	if !kind.Owned(n.c.Range(req.Range).Span, req.Op) {
		done(nil, n.wrongRange(req.Range))
		return
	}
	if kind.Class != request.Plain {
		n.step(req, done)
		return
	}
	o := n.c.Do(proto.Clone(req.Op))
	n.c.Spread(n.c.Current(), n.ID)
	done(o.Response, o.Err)
}

// Confirm implements router.Ranges.
func (n *Node) Confirm(id ids.RangeID, gen ids.Generation, done func(rangegroup.Claim, error)) {
	var hold <-chan struct{}
	if n.OnConfirm != nil {
		var err error
		if hold, err = n.OnConfirm(); err != nil {
			done(rangegroup.Claim{}, err)
			return
		}
	}
	if err := n.refusal(id, gen); err != nil {
		done(rangegroup.Claim{}, err)
		return
	}
	n.c.mu.Lock()
	rev, floor := n.c.mu.store.Revision(), n.c.mu.store.Floor()
	n.c.mu.Unlock()
	c := rangegroup.Claim{
		Revision: rev, Index: uint64(rev), Generation: gen, Floor: floor, At: time.Now(),
		Locked: n.c.locked(id, rev), Fence: n.Fence,
	}
	finish := func() {
		n.Note(id, c)
		done(c, nil)
	}
	if hold == nil {
		finish()
		return
	}
	go func() {
		<-hold
		finish()
	}()
}

// ConfirmUnproven implements router.Ranges. Its claims are always proven.
func (n *Node) ConfirmUnproven(id ids.RangeID, gen ids.Generation, done func(rangegroup.Claim, error)) {
	n.Confirm(id, gen, done)
}

// ConfirmAllLocal implements router.Ranges.
func (n *Node) ConfirmAllLocal(items []*pontoonpb.ConfirmItem, _ bool, done func(int, rangegroup.Claim, error)) {
	for i, it := range items {
		n.Confirm(ids.RangeID(it.RangeId), ids.Generation(it.Generation), func(c rangegroup.Claim, err error) { done(i, c, err) })
	}
}

// Note implements router.Ranges.
func (n *Node) Note(id ids.RangeID, c rangegroup.Claim) {
	n.mu.Lock()
	defer n.mu.Unlock()
	if c.Safe() >= n.mu.claims[id].Revision {
		n.mu.claims[id] = c.AtSafe()
	}
}

// LocalClaimBesideLocks implements router.Ranges. The node keeps no such claims.
func (n *Node) LocalClaimBesideLocks(ids.RangeID, ids.Span) (rangegroup.Claim, bool) {
	return rangegroup.Claim{}, false
}

// LocalClaim implements router.Ranges.
func (n *Node) LocalClaim(id ids.RangeID) (rangegroup.Claim, bool) {
	n.c.mu.Lock()
	defer n.c.mu.Unlock()
	n.mu.Lock()
	defer n.mu.Unlock()
	if c, ok := n.mu.claims[id]; ok && c.Index <= uint64(n.mu.applied) {
		return c, true
	}
	// Derive a claim from the replica's applied state. Its age is unknown.
	c := rangegroup.Claim{Revision: n.mu.applied, Index: uint64(n.mu.applied)}
	for _, l := range n.c.mu.locks {
		if l.id == id && (l.settled == 0 || l.settled > c.Index) {
			c.Revision = min(c.Revision, l.commitAfter)
		}
	}
	return c, !n.Ignorant
}

// WaitApplied implements router.Ranges.
func (n *Node) WaitApplied(ctx context.Context, id ids.RangeID, index uint64) error {
	if id == n.Stalled {
		<-ctx.Done()
		return ctx.Err()
	}
	for {
		n.mu.Lock()
		applied, changed := n.mu.applied, n.mu.changed
		n.mu.Unlock()
		if uint64(applied) >= index {
			return nil
		}
		select {
		case <-changed:
		case <-ctx.Done():
			return ctx.Err()
		}
	}
}

// Read implements router.Ranges.
func (n *Node) Read(
	_ context.Context, id ids.RangeID, span ids.Span, at ids.Revision, q eval.Query,
) (eval.Part, error) {
	d := n.c.Range(id)
	if d == nil || !d.Span.Covers(span) {
		return eval.Part{}, n.wrongRange(id)
	}
	if _, here := d.On(n.ID); !here {
		n.c.t.Errorf("node %v reads range %d, of which it has no replica", n.ID, id)
	}
	if before := n.c.BeforeRead.Load(); before != nil {
		if err := (*before)(at); err != nil {
			return eval.Part{}, err
		}
	}
	applied := n.Applied()
	if at > applied {
		n.c.t.Errorf("node %v reads range %d at %d and has applied %d only", n.ID, id, at, applied)
	}
	n.c.mu.Lock()
	defer n.c.mu.Unlock()
	for _, l := range n.c.mu.locks {
		if l.span.Overlaps(span) && l.commitAfter < at && (l.settled == 0 || l.settled > uint64(applied)) {
			n.c.t.Errorf("node %v, which applied %d, reads %v at %d under a lock that commits after %d, "+
				"settled by entry %d", n.ID, applied, span, at, l.commitAfter, l.settled)
		}
	}
	part, err := eval.ReadPart(n.c.mu.store.View(), span, at, q)
	n.c.KeysRead.Add(int64(len(part.KVs)))
	for _, kv := range part.KVs {
		n.c.ValueBytesRead.Add(int64(len(kv.Value)))
	}
	return part, err
}

// ReadTogether implements router.Ranges.
func (n *Node) ReadTogether(_ []rangegroup.LogPosition, f func(rangegroup.Reader)) { f(n) }

// DescriptorsAround implements router.Ranges. It returns all replicas, which the contract allows.
func (n *Node) DescriptorsAround(ids.Span) []*ids.Descriptor { return n.Descriptors() }

// Descriptors returns the ranges that have a replica on the node.
func (n *Node) Descriptors() []*ids.Descriptor {
	return slices.DeleteFunc(n.c.Ranges(), func(d *ids.Descriptor) bool { _, ok := d.On(n.ID); return !ok })
}

// Status implements router.Ranges.
func (n *Node) Status(id ids.RangeID) (rangegroup.Status, bool) {
	d := n.c.Range(id)
	if d == nil || id == ids.PlacementRange {
		return rangegroup.Status{}, false
	}
	if _, ok := d.On(n.ID); !ok {
		return rangegroup.Status{}, false
	}
	applied := n.Applied()
	st := rangegroup.Status{Descriptor: d, Leader: n.c.Leader(id), MaxRevision: applied}
	st.Raft.Applied, st.Raft.Commit = uint64(applied), uint64(applied)
	return st, true
}

// Unreachable is an OnCall for a node that reaches no other.
func Unreachable(ids.NodeID, router.CallKind, []byte) (err error, deliver bool) {
	return ErrNotSent, false
}

// Go implements router.Sender.
func (n *Node) Go(
	_ context.Context, to ids.NodeID, kind router.CallKind, payload []byte, done func([]byte, error),
) {
	n.mu.Lock()
	n.mu.calls[kind]++
	n.mu.Unlock()
	if n.OnCall != nil {
		if err, deliver := n.OnCall(to, kind, payload); err != nil {
			if deliver {
				n.c.Nodes[to].receive(n.ID, kind, payload, func([]byte, error) {})
			}
			go done(nil, err)
			return
		}
	}
	// An error that is sent to another node loses its Go type, but not its meaning.
	go n.c.Nodes[to].receive(n.ID, kind, payload, func(b []byte, err error) {
		n.c.PeerBytes.Add(int64(len(payload) + len(b)))
		done(b, wire.ErrorFromProto(wire.ErrorToProto(err)))
	})
}

// NotSent implements router.Sender.
func (n *Node) NotSent(err error) bool { return errors.Is(err, ErrNotSent) }

// Alive implements router.Sender.
func (n *Node) Alive(id ids.NodeID) bool { return n.c.Nodes[id] != nil && !n.c.Nodes[id].Dead.Load() }

// Calls returns how many calls of a kind the node has made.
func (n *Node) Calls(kind router.CallKind) int {
	n.mu.Lock()
	defer n.mu.Unlock()
	return n.mu.calls[kind]
}

// Held holds back the answers to writes: Add is for Node.OnSubmit.
type Held struct {
	mu      sync.Mutex
	answers []func(proto.Message, error)
}

// Add holds an answer back.
func (h *Held) Add(done func(proto.Message, error)) {
	h.mu.Lock()
	defer h.mu.Unlock()
	h.answers = append(h.answers, done)
}

// Take returns the answers that are held back, and forgets them.
func (h *Held) Take() []func(proto.Message, error) {
	h.mu.Lock()
	defer h.mu.Unlock()
	answers := h.answers
	h.answers = nil
	return answers
}
