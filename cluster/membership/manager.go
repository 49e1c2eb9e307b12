// Package membership implements etcd's changes of members on top of placement: learners and their promotion,
// removal, new peer URLs, and moving the leader. A call returns when the change has the effect that it has in etcd.
package membership

import (
	"context"
	"slices"
	"sync/atomic"
	"time"

	"github.com/pontoon-kv/pontoon/internal/clock"
	"github.com/pontoon-kv/pontoon/placement"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	"go.uber.org/zap"
)

// Config has the parts of a node that a Manager uses.
type Config struct {
	Self              ids.NodeID
	Client            *placement.Client
	MaxLearners       uint
	HeartbeatInterval time.Duration
	Logger            *zap.Logger

	NewID   func() ids.NodeID
	Removed func() bool // the cluster has removed this node
	Alive   func(ids.NodeID) bool

	// These are about the placement group: its voters, its leader, and the transfer of its leadership.
	PlacementNodes func(context.Context) ([]ids.NodeID, error)
	Leader         func() ids.NodeID
	TransferTo     func(context.Context, ids.NodeID) error
}

// Manager changes the members of a cluster through one node. It is safe for concurrent use.
type Manager struct {
	cfg Config
	// unconfirmed is the member whose promotion has timed out at this node, so that a retry can succeed.
	unconfirmed atomic.Uint64
	// restarted says that this process has started on a drained node, which has not been undrained since.
	restarted atomic.Bool
}

// New returns a Manager.
func New(cfg Config) *Manager { return &Manager{cfg: cfg} }

const (
	// pendingPoll is the time between two checks of a member's pending ranges. After pendingStalled without
	// progress it is pendingStalled/5, because each check makes placement plan faster.
	pendingPoll    = 100 * time.Millisecond
	pendingStalled = 10 * time.Second
)

// pending asks the placement leader which ranges lack the replicas that a member implies.
func (mg *Manager) pending(ctx context.Context, id ids.NodeID) (*pontoonpb.PlanReply, error) {
	return mg.cfg.Client.Plan(ctx, &pontoonpb.PlanQuery{AwaitNode: uint64(id)})
}

// AwaitPending asks for a member's pending ranges until done accepts the response, or the context ends. It
// returns the last response, which is nil if there was none.
func (mg *Manager) AwaitPending(
	ctx context.Context, id ids.NodeID, done func(*pontoonpb.PlanReply) bool,
) (last *pontoonpb.PlanReply, ok bool) {
	for progress := time.Now(); ; {
		began := time.Now()
		if p, err := mg.pending(ctx, id); err == nil {
			if done(p) {
				return p, true
			}
			if p.GetPending() != last.GetPending() {
				progress = time.Now()
			}
			last = p
		}
		pause := max(pendingPoll, time.Since(began))
		if time.Since(progress) > pendingStalled {
			pause = pendingStalled / 5
		}
		if !clock.Sleep(ctx, pause) {
			return last, false
		}
	}
}

// SameURLs reports whether two lists have the same URLs, in any order.
func SameURLs(a, b []string) bool {
	return slices.Equal(slices.Sorted(slices.Values(a)), slices.Sorted(slices.Values(b)))
}

// SharesURL reports whether two lists have a URL in common.
func SharesURL(a, b []string) bool {
	return slices.ContainsFunc(a, func(u string) bool { return slices.Contains(b, u) })
}
