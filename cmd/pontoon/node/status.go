package node

import (
	"context"
	"fmt"
	"strings"

	"github.com/pontoon-kv/pontoon/internal/observe/problem"
	"github.com/pontoon-kv/pontoon/multiraft/transport/grpcnet"
	"github.com/pontoon-kv/pontoon/placement/overview"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	"github.com/pontoon-kv/pontoon/storage"
)

// watchProblems reports the failures that a node survives, and checks its TLS files until it stops.
func watchProblems(n *Node) {
	for _, e := range []*storage.Engine{n.data, n.placementEngine} {
		n.problems.WatchError(e.Failures.Err, problem.StorageFailing, "the storage engine's background work keeps failing")
	}
	n.problems.Watch(func() []*pontoonpb.Problem { return overview.SpaceProblems(n.data) })
	n.problems.Watch(func() []*pontoonpb.Problem { return authProblems(n) })
	n.problems.WatchError(n.audit.Err, problem.AuditStopped, "the last audit records were lost", "DIRECTORY", n.cfg.AuditDir())
	n.problems.WatchError(n.placement.Control().RetirementErr, problem.AuditHandover,
		"a decommission waits, because its audit files could not be copied")
	n.problems.WatchError(n.memory.Shortage, problem.MemoryExhausted, "requests are being refused for lack of memory")
	if n.cfg.Lines != nil {
		n.problems.WatchError(n.cfg.Lines.Err, problem.LogBlocked, "failed to write the log")
	}
	n.warnUnsafeTLS()
	n.spawn(func(ctx context.Context) { n.trust.Run(ctx, &n.problems) })
}

func watchStalls(n *Node, t *grpcnet.Transport) {
	n.problems.Watch(func() []*pontoonpb.Problem {
		var names []string
		for _, peer := range t.Stalling() {
			names = append(names, n.nameOf(peer))
		}
		if names == nil {
			return nil
		}
		return []*pontoonpb.Problem{problem.LinkStalling.New("connections to " + strings.Join(names, ", ") + " open, but keep stalling")}
	})
}

// addOwn adds what only the responding node knows to an overview.
func addOwn(s placementAdmin, out *pontoonpb.OverviewResponse) {
	n := s.n
	overview.Add(out, n.claims.Problems(n.id.Node, s.peerName)...)
	overview.AddReported(out, n.id.Node, n.problems.List(), n.nameOf)
	if !n.isReady() { // not on the board, or every ordinary start would be a problem until the next report
		overview.Add(out, problem.NodeStarting.On(n.id.Node, n.id.Name+" is starting, and serves no clients yet"))
	}
}

// OverviewAlone implements api.PlacementAdmin.
func (s placementAdmin) OverviewAlone() *pontoonpb.OverviewResponse {
	n, state := s.n, s.knownAlone()
	for i := range state.Nodes {
		if m := &state.Nodes[i]; m.Record.GetId() == uint64(n.id.Node) && m.Report == nil {
			m.Report = &pontoonpb.NodeReport{Problems: n.problems.List(), Links: n.mesh.Links()}
		}
	}
	out := overview.Make(state, nil)
	// A leader whose status did not arrive may still assign revisions.
	leader := clusterView{n}.Raft().Leader
	for i, p := range out.Problems {
		if p.Kind == problem.NoLeader.Name && leader != 0 && leader != n.id.Node && n.net.Alive(leader) {
			out.Problems[i] = problem.LeaderUnresponsive.On(leader, fmt.Sprintf(
				"the placement leader %s is reachable from %s, but its status did not arrive in time", n.nameOf(leader), n.nameOf(n.id.Node)))
		}
	}
	addOwn(s, out)
	return out
}
