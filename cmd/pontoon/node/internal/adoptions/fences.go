package adoptions

import (
	"cmp"
	"context"
	"encoding/json"
	"sync"
	"time"

	"github.com/pontoon-kv/pontoon/internal/adopt/gate"
	"github.com/pontoon-kv/pontoon/multiraft/transport"
	"github.com/pontoon-kv/pontoon/placement/catalog"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
)

const (
	confirmTimeout = 3 * time.Second
	requestsMax    = 64
)

// Fences makes all nodes enforce a new gate.Fence at once. Reports would spread it too, but nobody would know when.
type Fences struct {
	self     ids.NodeID
	net      transport.Transport
	gate     *gate.Gate
	exclude  func([]ids.NodeID) error
	requests chan request
}

// request asks a node to enforce the stored fences.
type request struct {
	Exclude []ids.NodeID `json:"exclude"` // the removed nodes that cannot be asked
	reply   func([]byte, error)
}

// NewFences handles transport.MethodFence. Run serves its calls. exclude must cut this node off from others permanently.
func NewFences(self ids.NodeID, net transport.Transport, g *gate.Gate, exclude func([]ids.NodeID) error) *Fences {
	f := &Fences{self: self, net: net, gate: g, exclude: exclude, requests: make(chan request, requestsMax)}
	net.Handle(transport.MethodFence, f.handle)
	return f
}

func (f *Fences) handle(_ ids.NodeID, payload []byte, reply func([]byte, error)) {
	r := request{reply: reply}
	if err := json.Unmarshal(payload, &r); err != nil {
		reply(nil, status.Errorf(codes.InvalidArgument, "pontoon: malformed fence request: %v", err))
		return
	}
	select {
	case f.requests <- r:
	default:
		reply(nil, &ids.UnavailableError{Reason: "confirming other fences"})
	}
}

// Run returns when ctx ends.
func (f *Fences) Run(ctx context.Context) {
	for {
		select {
		case r := <-f.requests:
			r.reply(nil, f.enforce(ctx, r))
		case <-ctx.Done():
			return
		}
	}
}

func (f *Fences) enforce(ctx context.Context, r request) error {
	if err := f.exclude(r.Exclude); err != nil {
		return err
	}
	ctx, cancel := context.WithTimeout(ctx, confirmTimeout)
	defer cancel()
	return f.gate.Refresh(ctx)
}

// ask sends a request to a node, which may be this one.
func (f *Fences) ask(ctx context.Context, node ids.NodeID, r request) error {
	payload, err := json.Marshal(r)
	if err != nil {
		return err
	}
	ctx, cancel := context.WithTimeout(ctx, confirmTimeout)
	defer cancel()
	if node != f.self {
		_, err := transport.Call(ctx, f.net, node, transport.MethodFence, payload)
		return err
	}
	done := make(chan error, 1)
	f.handle(node, payload, func(_ []byte, err error) { done <- err })
	select {
	case err := <-done:
		return err
	case <-ctx.Done():
		return ctx.Err()
	}
}

// Confirm succeeds once no node acknowledges a write behind a stored fence. An unreachable node may still serve clients,
// so all members must confirm. A removed node usually never returns, so if it is unreachable, the others exclude it instead.
func (f *Fences) Confirm(ctx context.Context, nodes []catalog.Node) error {
	var r request
	var asked, unstarted []catalog.Node
	for _, n := range nodes {
		switch removed := n.State == pontoonpb.NodeState_NODE_GONE; {
		case n.DiskID == 0 && removed: // it can never serve
		case n.DiskID == 0:
			unstarted = append(unstarted, n)
		case removed && n.ID != f.self && !f.net.Alive(n.ID):
			r.Exclude = append(r.Exclude, n.ID)
		default:
			asked = append(asked, n)
		}
	}
	if len(r.Exclude) > 0 { // a removed node may know their addresses, unlike those of later members
		asked = append(asked, unstarted...)
	}
	errs := make([]error, len(asked))
	var wg sync.WaitGroup
	for i, n := range asked {
		wg.Go(func() {
			if err := f.ask(ctx, n.ID, r); err != nil {
				errs[i] = unconfirmed(n, err)
			}
		})
	}
	wg.Wait()
	return cmp.Or(errs...)
}

func unconfirmed(n catalog.Node, err error) error {
	cause := err.Error()
	if n.DiskID == 0 {
		cause = "it was added, but has never started"
	}
	return status.Errorf(codes.FailedPrecondition, "pontoon: node %s has not confirmed that the prefix is closed (%s): "+
		"start it, or remove it from this source with `pontoon node decommission %[1]s --lost`, and try again", cmp.Or(n.Name, n.ID.String()), cause)
}
