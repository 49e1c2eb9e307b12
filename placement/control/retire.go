package control

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/pontoon-kv/pontoon/placement/balancer"
	"github.com/pontoon-kv/pontoon/placement/catalog"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	"go.uber.org/zap"
)

// AuditCopy asks for a copy of a leaving node's audit files.
type AuditCopy struct {
	From, To ids.NodeID
	// Final makes From stop serving audited calls first, so that the copy is complete.
	Final bool
}

// ErrAuditUnreadable is an error of Config.InheritAudit that another choice of AuditCopy.To would not avoid.
var ErrAuditUnreadable = errors.New("failed to read its audit files")

// retirement is the last stage of a decommission: the leader copies the audit files of a node that has no replicas
// left, and then removes it. If it cannot store them itself, another node does. If the leader is leaving too, it still
// has its replica of this group. So its own turn comes later, and the next leader gets the files of both.
type retirement struct {
	copying atomic.Bool           // a goroutine is in inheritAndRemove
	failed  atomic.Pointer[error] // see RetirementErr
	// unsealings counts the applied commands that may have ended a seal early, such as an undrain or a node's restart.
	unsealings atomic.Uint64

	mu     sync.Mutex
	copies []finalCopy // guarded by mu
}

// finalCopy is a finished final copy of a node's audit files. It is complete only while the node is sealed, or if the node
// was removed in that time. Otherwise the node may have served more calls.
type finalCopy struct {
	node          ids.NodeID
	sealedUntil   time.Duration // on Config.Clock
	removedInTime bool
}

// copiesMax is how many final copies a leader remembers. Only a command that is waiting for one asks.
const copiesMax = 1024

// copiedNodes returns the nodes of whose audit files this leader knows a complete copy.
func (r *retirement) copiedNodes(now time.Duration) (nodes []uint64) {
	r.mu.Lock()
	defer r.mu.Unlock()
	for _, c := range r.copies {
		if c.removedInTime || now < c.sealedUntil {
			nodes = append(nodes, uint64(c.node))
		}
	}
	return nodes
}

func (r *retirement) noteCopy(node ids.NodeID, sealedUntil time.Duration) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.copies = slices.DeleteFunc(r.copies, func(c finalCopy) bool { return c.node == node })
	r.copies = append(r.copies, finalCopy{node: node, sealedUntil: sealedUntil})
	if len(r.copies) > copiesMax {
		r.copies = r.copies[1:]
	}
}

func (r *retirement) noteNodeChange(c *pontoonpb.PlacementCommand) {
	state := max(c.GetSetNodeState().GetState(), c.GetChangeNodeStates().GetState())
	if state < pontoonpb.NodeState_NODE_LEAVING {
		r.unsealings.Add(1)
	}
}

func (r *retirement) noteRemoval(node ids.NodeID, now time.Duration) {
	r.mu.Lock()
	defer r.mu.Unlock()
	for i, c := range r.copies {
		if c.node == node && now < c.sealedUntil {
			r.copies[i].removedInTime = true
		}
	}
}

// RetirementErr returns why this leader has failed to copy the audit files of a leaving node, or nil.
func (s *Service) RetirementErr() error {
	if err := s.retirement.failed.Load(); err != nil && s.replica.Leads() {
		return *err
	}
	return nil
}

// retire removes the nodes that are leaving and have no replicas left. It does not block.
func (s *Service) retire(ctx context.Context, c *balancer.Cluster) {
	// A silent node may only be restarting, and has the only copy of its records.
	lostAfter := max(c.Settings.Effective().RepairAfter, balancer.LeftAfter)
	var live []balancer.Node
	for _, n := range emptied(c) {
		switch {
		case n.Expected:
			s.remove(n)
		case !n.Live && n.Silent >= lostAfter:
			s.log.Warn("failed to copy the audit files of an unreachable node; they remain only in its data directory",
				zap.Stringer("node", n.ID), zap.String("name", n.Name))
			s.remove(n)
		default:
			live = append(live, n)
		}
	}
	if len(live) == 0 {
		s.retirement.failed.Store(nil)
		return
	}
	if s.retirement.copying.CompareAndSwap(false, true) {
		heirs := auditHeirs(c, s.cfg.Node)
		s.steps.Go(func() {
			defer s.retirement.copying.Store(false)
			s.inheritAndRemove(ctx, live, heirs)
		})
	}
}

// emptied returns the nodes that are leaving and have no replicas left.
func emptied(c *balancer.Cluster) (nodes []balancer.Node) {
	if !slices.ContainsFunc(c.Nodes, func(n balancer.Node) bool { return n.State == balancer.Leaving }) {
		return nil
	}
	holds := holders(c)
	for _, n := range c.Nodes {
		if n.State == balancer.Leaving && !holds[n.ID] {
			nodes = append(nodes, n)
		}
	}
	return nodes
}

// auditHeirs returns the nodes that may keep audit files: the leader, and then those that stay, the emptiest first.
func auditHeirs(c *balancer.Cluster, leader ids.NodeID) []ids.NodeID {
	var others []balancer.Node
	for _, n := range c.Nodes {
		stays := n.State != balancer.Leaving && n.State != balancer.Gone
		if n.ID != leader && n.Live && stays {
			others = append(others, n)
		}
	}
	slices.SortStableFunc(others, func(a, b balancer.Node) int { return cmp.Compare(b.FreeBytes, a.FreeBytes) })
	heirs := []ids.NodeID{leader}
	for _, n := range others {
		heirs = append(heirs, n.ID)
	}
	return heirs
}

// inheritAndRemove removes the nodes whose audit files it can copy. The next plan retries the others.
func (s *Service) inheritAndRemove(ctx context.Context, nodes []balancer.Node, heirs []ids.NodeID) {
	var failed error
	for _, n := range nodes {
		err := s.handOverAudit(ctx, n.ID, heirs)
		switch {
		case !s.stillEmptied(n.ID), errors.Is(err, errDecommissionCancelled):
		case err == nil:
			s.remove(n)
		default:
			failed = cmp.Or(failed, fmt.Errorf("%s: %w", n.Name, err))
		}
	}
	s.retirement.failed.Store(&failed)
}

// handOverAudit copies a node's audit files to the first heir that can store them.
func (s *Service) handOverAudit(ctx context.Context, from ids.NodeID, heirs []ids.NodeID) error {
	var first error
	for _, to := range heirs {
		err := s.copyAudit(ctx, from, to)
		if err == nil {
			return nil
		}
		first = cmp.Or(first, err)
		if errors.Is(err, ErrAuditUnreadable) || errors.Is(err, errDecommissionCancelled) {
			return err
		}
	}
	return first
}

var errDecommissionCancelled = errors.New("the decommission was cancelled")

// copyAudit copies most of the files while their node still serves clients, and then the rest.
func (s *Service) copyAudit(ctx context.Context, from, to ids.NodeID) error {
	if err := s.cfg.InheritAudit(ctx, AuditCopy{From: from, To: to}); err != nil {
		return err
	}
	unsealings := s.retirement.unsealings.Load()
	if !s.stillEmptied(from) {
		return errDecommissionCancelled
	}
	sealedUntil := s.cfg.Clock.Now() + s.cfg.AuditSealTime // the seal begins later, so it lasts at least so long
	if err := s.cfg.InheritAudit(ctx, AuditCopy{From: from, To: to, Final: true}); err != nil {
		return err
	}
	if s.retirement.unsealings.Load() != unsealings { // the node may be leaving again, but have served calls in between
		return errDecommissionCancelled
	}
	s.retirement.noteCopy(from, sealedUntil)
	return nil
}

// stillEmptied reports whether a node is still to be removed. An operator may have returned it to service during the copy.
func (s *Service) stillEmptied(id ids.NodeID) bool {
	return slices.ContainsFunc(emptied(s.cluster()), func(n balancer.Node) bool { return n.ID == id })
}

// remove removes a node, unless its decommission is canceled first.
func (s *Service) remove(n balancer.Node) {
	s.log.Info("removing a node that has no replicas left", zap.Stringer("node", n.ID), zap.String("name", n.Name))
	removal := &pontoonpb.ChangeNodeStates{
		Nodes: []uint64{uint64(n.ID)}, State: pontoonpb.NodeState_NODE_GONE,
		Seen: map[uint64]pontoonpb.NodeState{uint64(n.ID): pontoonpb.NodeState_NODE_LEAVING},
	}
	s.replica.Propose(&pontoonpb.PlacementCommand{Kind: &pontoonpb.PlacementCommand_ChangeNodeStates{ChangeNodeStates: removal}}, func(result catalog.Result) {
		if result.Err == nil {
			s.retirement.noteRemoval(n.ID, s.cfg.Clock.Now())
		}
	})
}
