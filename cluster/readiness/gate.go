// Package readiness decides when a node that has just started reports that it is ready.
//
// Kubernetes and other deployment tools take readiness as permission to stop the next node. So after every start, the
// Gate stays closed until the node's replicas have caught up (replicas.go), and placement has repaired the
// under-replicated ranges. It then stays open for the life of the process: a later failure elsewhere must not take
// this node out of its load balancer.
//
// The gate does not wait for work that cannot proceed, such as a range without quorum. Nothing that it waits for
// depends on any node's readiness, so nodes that start together cannot block each other.
package readiness

import (
	"context"
	"errors"
	"fmt"
	"sync/atomic"
	"time"

	"github.com/pontoon-kv/pontoon/cluster/membership"
	"github.com/pontoon-kv/pontoon/internal/clock"
	"github.com/pontoon-kv/pontoon/internal/observe/problem"
	"github.com/pontoon-kv/pontoon/internal/text/humanize"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	"go.uber.org/zap"
)

const (
	// blockedGrace is how long the gate waits for blocked work, so that an election or a reconnection does not open it.
	blockedGrace = 10 * time.Second
	// stallTimeout is how long work may make no progress at all before it counts as blocked by an unknown cause.
	stallTimeout = 5 * time.Minute
	// The pause between two polls grows with the wait, since each costs the placement leader a pass over all ranges.
	pollMin, pollMax = 50 * time.Millisecond, 2 * time.Second
	callTimeout      = 5 * time.Second
	// reportAfter is how long an ordinary start may take. A longer wait is logged, and shown in the cluster's status.
	reportAfter = 10 * time.Second
)

// Placement is the part of placement.Client that the gate uses.
type Placement interface {
	Plan(context.Context, *pontoonpb.PlanQuery) (*pontoonpb.PlanReply, error)
	Listing(ctx context.Context, digest uint64) (*pontoonpb.ReplicaListing, error)
	Range(context.Context, ids.RangeID) (*ids.Descriptor, error)
	RequireFeatures(ctx context.Context, features ...string) error
}

// Start is a kind of start, which determines what else the gate waits for.
type Start int

const (
	// Ordinary is a restart, or the bootstrap of a cluster.
	Ordinary Start = iota
	// Joined is a start of a node that has added itself, and has never been ready. It may replace a node that nobody has
	// removed, so it also waits until unreachable voters have returned or been replaced.
	Joined
	// NewMember is a start of a voting member that was added with etcd's API, and has never served. In etcd, such a
	// member serves only once it has all data. So it waits for its replicas even if they are blocked.
	NewMember
)

// Config describes the node that waits.
type Config struct {
	Self      ids.NodeID
	Start     Start
	Placement Placement
	Node      Node
	Problems  *problem.Board
	Logger    *zap.Logger
}

// Gate is closed until Await opens it. It is safe for concurrent use.
type Gate struct {
	open   chan struct{}
	reason atomic.Value // a string that says what the gate waits for

	lacksBaseline atomic.Bool
}

// New returns a closed gate.
func New() *Gate {
	g := &Gate{open: make(chan struct{})}
	g.reason.Store("the node is starting: waiting for quorum")
	return g
}

// Check returns why the gate is closed, or nil. It waits for a few polls first, so that a probe immediately after a
// start succeeds if there is nothing to wait for.
func (g *Gate) Check(ctx context.Context) error {
	select {
	case <-g.open:
		return nil
	default:
	}
	select {
	case <-g.open:
		return nil
	case <-ctx.Done():
	case <-time.After(5 * pollMin):
	}
	return errors.New(g.reason.Load().(string))
}

// Await waits until the node is ready, and opens the gate. It returns false if ctx ends first. Call it once, after
// the node has registered.
func (g *Gate) Await(ctx context.Context, cfg Config) bool {
	defer cfg.Problems.Set(problem.NotReady.Name)
	began := time.Now()
	w := &waiter{cfg: cfg, replicas: newReplicas(cfg), progressed: began, blockedSince: began}
	for reported := began; ; {
		reason, err := w.poll(ctx)
		if err != nil { // nothing is known, so no timeout may run
			reason, w.progressed, w.blockedSince = "failed to query the cluster: "+err.Error(), time.Now(), time.Now()
		}
		if reason == "" {
			close(g.open)
			return true
		}
		g.reason.Store(reason)
		if time.Since(reported) >= reportAfter {
			reported = time.Now()
			cfg.Logger.Warn("the node is not ready yet", zap.String("reason", reason))
			cfg.Problems.Set(problem.NotReady.Name, problem.NotReady.New("not ready since its start: "+reason))
		}
		if !clock.Sleep(ctx, min(max(time.Since(began)/50, pollMin), pollMax)) {
			return false
		}
	}
}

// waiter has the state of Await.
type waiter struct {
	cfg      Config
	replicas *replicas

	lag        lag
	repairs    repairs
	progressed time.Time // when lag or repairs last changed

	blocked      int       // the number of blocked ranges at the last poll
	blockedSince time.Time // when work was last active, or that number last fell
}

// repairs is the placement leader's response.
type repairs struct {
	active, blocked int
	sentBytes       uint64
	// unseen is set while the leader does not count this node as a target. Its other figures may then be too low.
	unseen bool
	// unconfirmed is set if a member that the leader counts as live has not responded to a node that has Joined.
	unconfirmed bool
	// downMs is how long members have been unreachable, for a node that has Joined. Their repair starts only after a
	// delay, so its growth counts as progress.
	downMs int64
	// memberWait is what a NewMember still waits for.
	memberWait string
}

// poll returns what the node waits for, or "" if it is ready.
func (w *waiter) poll(ctx context.Context) (reason string, err error) {
	if err := w.observe(ctx); err != nil {
		return "", err
	}
	if w.repairs.memberWait != "" {
		w.progressed, w.blockedSince = time.Now(), time.Now()
		return w.repairs.memberWait, nil
	}
	reason = w.activeWork()
	blocked := w.lag.blocked + w.repairs.blocked
	if reason != "" || blocked < w.blocked { // thousands of replicas take a while to elect their leaders
		w.blockedSince = time.Now()
	}
	w.blocked = blocked
	switch {
	case reason == "" && blocked == 0:
		return "", nil
	case time.Since(w.progressed) >= stallTimeout:
		w.cfg.Logger.Warn("the node is ready although replication has stalled: run pontoon cluster status before you stop another node")
		return "", nil
	case reason != "":
		return reason, nil
	case time.Since(w.blockedSince) >= blockedGrace:
		led, err := w.replicas.anyOrphanLed(ctx)
		if err != nil {
			return "", err
		}
		if !led {
			w.cfg.Logger.Warn("the node is ready although some ranges cannot be repaired: run pontoon cluster status before you stop another node")
			return "", nil
		}
		w.blockedSince = time.Now()
	}
	return "waiting for a leader, a snapshot or a replacement in " + humanize.Count(blocked, "range"), nil
}

// activeWork describes the work that can proceed, or returns "".
func (w *waiter) activeWork() string {
	switch {
	case w.lag.behind > 0:
		return "waiting for " + humanize.Count(w.lag.behind, "replica") + " to catch up"
	case w.repairs.unseen:
		return "waiting for the placement leader to connect to this node"
	case w.repairs.unconfirmed:
		return "waiting for a response from every live member: check the connections to their peer URLs"
	case w.repairs.active == 0:
		return ""
	}
	reason := "waiting for the repair of " + humanize.Count(w.repairs.active, "under-replicated range")
	if w.cfg.Start == Joined {
		reason += " (if an unreachable node will not return, run pontoon node decommission --lost)"
	}
	return reason
}

// observe updates lag and repairs.
func (w *waiter) observe(ctx context.Context) error {
	// While replicas are catching up, placement is needed only to tell a slow snapshot from a stalled one.
	if err := w.observeLag(ctx); err != nil || w.lag.behind > 0 && time.Since(w.progressed) < blockedGrace {
		return err
	}
	r, err := w.askPlacement(ctx)
	if err != nil {
		return err
	}
	if r != w.repairs {
		w.repairs, w.progressed = r, time.Now()
	}
	if w.activeWork() != "" {
		return nil
	}
	return w.observeLag(ctx) // the last repair may just have given this node a voter
}

func (w *waiter) observeLag(ctx context.Context) error {
	l, err := w.replicas.lag(ctx)
	if err == nil && l != w.lag {
		w.lag, w.progressed = l, time.Now()
	}
	return err
}

func (w *waiter) askPlacement(ctx context.Context) (repairs, error) {
	ctx, cancel := context.WithTimeout(ctx, callTimeout)
	defer cancel()
	start := w.cfg.Start
	p, err := w.cfg.Placement.Plan(ctx, &pontoonpb.PlanQuery{AwaitNode: uint64(w.cfg.Self), Starting: true, Joined: start == Joined})
	if err != nil {
		return repairs{}, err
	}
	self := membership.StandingOf(p, w.cfg.Self)
	r := repairs{
		active: int(p.Repairs.GetActive()), blocked: int(p.Repairs.GetBlocked()), sentBytes: p.Repairs.GetSentBytes(),
		unseen: start != Ordinary && !self.GetLive(),
	}
	for _, n := range p.Nodes {
		if start == Joined && r.active > 0 && n.Replicas > 0 && n.GetNode().GetState() < pontoonpb.NodeState_NODE_LEAVING {
			r.downMs += n.SilentMs
		}
	}
	if start == NewMember && p.Pending > 0 {
		r.memberWait = fmt.Sprintf("this new member serves clients once it has its replicas (%d pending; %s)", p.Pending, p.PendingReason)
	}
	r.unconfirmed = start == Joined && r.active == 0 && w.lag.behind == 0 && !w.liveMembersRespond(ctx, p.Nodes)
	if r.unconfirmed && w.lag.blocked == 0 {
		r.sentBytes = 0 // rebalancing is no progress toward a response
	}
	return r, nil
}

// liveMembersRespond checks the placement leader's view, because a replacement can start before the failure of its
// predecessor is detected.
func (w *waiter) liveMembersRespond(ctx context.Context, nodes []*pontoonpb.NodeStanding) bool {
	ask := map[ids.NodeID][]uint64{}
	for _, n := range nodes {
		if id := ids.NodeID(n.GetNode().GetId()); n.Live && id != w.cfg.Self && n.GetNode().GetState() != pontoonpb.NodeState_NODE_GONE {
			ask[id] = []uint64{uint64(ids.PlacementRange)} // an empty list would select all ranges
		}
	}
	_, err := w.replicas.askLeaders(ctx, ask)
	return err == nil
}
