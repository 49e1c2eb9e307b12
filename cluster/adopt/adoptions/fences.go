package adoptions

import (
	"cmp"
	"context"
	"slices"
	"sync"
	"time"

	"github.com/pontoon-kv/pontoon/internal/tenancy/gate"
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
	self          ids.NodeID
	net           transport.Transport
	gate          *gate.Gate
	rejectRemoved func(context.Context) error
	requests      chan func([]byte, error) // the replies to pending calls
}

// NewFences handles transport.MethodFence. Run serves its calls. rejectRemoved must permanently cut this node off from
// all nodes that were removed before it is called.
func NewFences(self ids.NodeID, net transport.Transport, g *gate.Gate, rejectRemoved func(context.Context) error) *Fences {
	f := &Fences{self: self, net: net, gate: g, rejectRemoved: rejectRemoved, requests: make(chan func([]byte, error), requestsMax)}
	net.Handle(transport.MethodFence, f.handle)
	return f
}

func (f *Fences) handle(_ ids.NodeID, _ []byte, reply func([]byte, error)) {
	select {
	case f.requests <- reply:
	default:
		reply(nil, &ids.UnavailableError{Reason: "confirming other fences"})
	}
}

// Run returns when ctx ends.
func (f *Fences) Run(ctx context.Context) {
	for {
		select {
		case reply := <-f.requests:
			reply(nil, f.enforce(ctx))
		case <-ctx.Done():
			return
		}
	}
}

func (f *Fences) enforce(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, confirmTimeout)
	defer cancel()
	if err := f.rejectRemoved(ctx); err != nil {
		return err
	}
	return f.gate.Refresh(ctx)
}

// ask makes a node, which may be this one, enforce the stored fences.
func (f *Fences) ask(ctx context.Context, node ids.NodeID) error {
	ctx, cancel := context.WithTimeout(ctx, confirmTimeout)
	defer cancel()
	if node != f.self {
		_, err := transport.Call(ctx, f.net, node, transport.MethodFence, nil)
		return err
	}
	done := make(chan error, 1)
	f.handle(node, nil, func(_ []byte, err error) { done <- err })
	select {
	case err := <-done:
		return err
	case <-ctx.Done():
		return ctx.Err()
	}
}

// Confirm succeeds once no node acknowledges a write behind a stored fence. An unreachable node may still serve clients,
// so all members must confirm, and reject the removed nodes. A member that has yet to start learns of both
// before it serves.
func (f *Fences) Confirm(ctx context.Context, nodes []catalog.Node) error {
	asked := slices.DeleteFunc(slices.Clone(nodes), func(n catalog.Node) bool {
		return n.State == pontoonpb.NodeState_NODE_GONE || n.DiskID == 0
	})
	errs := make([]error, len(asked))
	var wg sync.WaitGroup
	for i, n := range asked {
		wg.Go(func() {
			if err := f.ask(ctx, n.ID); err != nil {
				errs[i] = unconfirmed(n, err)
			}
		})
	}
	wg.Wait()
	return cmp.Or(errs...)
}

func unconfirmed(n catalog.Node, err error) error {
	return status.Errorf(codes.FailedPrecondition, "pontoon: node %s has not confirmed that the prefix is closed (%v): "+
		"start it, or remove it from this source with `pontoon node decommission %[1]s --lost`, and try again", cmp.Or(n.Name, n.ID.String()), err)
}
