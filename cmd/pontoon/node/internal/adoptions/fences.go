package adoptions

import (
	"cmp"
	"context"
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
	requests chan func([]byte, error)
}

// NewFences handles transport.MethodFence. Run serves its calls.
func NewFences(self ids.NodeID, net transport.Transport, g *gate.Gate) *Fences {
	f := &Fences{self: self, net: net, gate: g, requests: make(chan func([]byte, error), requestsMax)}
	net.Handle(transport.MethodFence, func(_ ids.NodeID, _ []byte, reply func([]byte, error)) {
		select {
		case f.requests <- reply:
		default:
			reply(nil, &ids.UnavailableError{Reason: "confirming other fences"})
		}
	})
	return f
}

// Run returns when ctx ends.
func (f *Fences) Run(ctx context.Context) {
	for {
		select {
		case reply := <-f.requests:
			reply(nil, f.refresh(ctx, f.self))
		case <-ctx.Done():
			return
		}
	}
}

func (f *Fences) refresh(ctx context.Context, node ids.NodeID) error {
	ctx, cancel := context.WithTimeout(ctx, confirmTimeout)
	defer cancel()
	if node == f.self {
		return f.gate.Refresh(ctx)
	}
	_, err := transport.Call(ctx, f.net, node, transport.MethodFence, nil)
	return err
}

// Confirm succeeds once no node acknowledges a write behind a stored fence. An unreachable node may still serve clients,
// and so does a removed one until it learns of its removal.
func (f *Fences) Confirm(ctx context.Context, nodes []catalog.Node) error {
	errs := make([]error, len(nodes))
	var wg sync.WaitGroup
	for i, n := range nodes {
		if n.DiskID == 0 || n.State == pontoonpb.NodeState_NODE_GONE && n.ID != f.self && !f.net.Alive(n.ID) {
			continue
		}
		wg.Go(func() {
			if err := f.refresh(ctx, n.ID); err != nil {
				errs[i] = status.Errorf(codes.FailedPrecondition,
					"pontoon: node %s has not confirmed that the prefix is closed (%v): start that node, or stop and remove it, and try again", n.Name, err)
			}
		})
	}
	wg.Wait()
	return cmp.Or(errs...)
}
