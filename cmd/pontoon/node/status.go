package node

import (
	"context"
	"fmt"
	"strings"

	"github.com/pontoon-kv/pontoon/api"
	"github.com/pontoon-kv/pontoon/internal/observe/problem"
	"github.com/pontoon-kv/pontoon/internal/sys/listener"
	"github.com/pontoon-kv/pontoon/internal/text/humanize"
	"github.com/pontoon-kv/pontoon/multiraft/transport/grpcnet"
	"github.com/pontoon-kv/pontoon/placement/overview"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	"github.com/pontoon-kv/pontoon/storage"
)

const (
	kindUnresponsive  = "placement-leader-unresponsive"
	kindStorage       = "storage-failing"
	kindDeletionSpace = "deletion-needs-space"
	kindRetained      = "deleted-files-retained"
	kindAudit         = "audit-stopped"
	kindHandover      = "audit-handover-failing"
	kindLog           = "log-blocked"
	kindConnections   = "connections-exhausted"
	kindMemory        = "memory-exhausted"
	kindStalling      = "link-stalling"
)

// watchProblems reports the failures that a node survives, and checks its TLS files until it stops.
func watchProblems(n *Node) {
	for _, e := range []*storage.Engine{n.data, n.placementEngine} {
		n.problems.WatchError(e.Failures.Err, problem.Problem{
			Kind: kindStorage, Text: "the storage engine's background work keeps failing",
			Remedy: "check the disk, its free space, and the permissions of --data-dir",
		})
	}
	n.problems.Watch(func() []problem.Problem { return spaceProblems(n.data) })
	n.problems.WatchError(n.audit.Err, problem.Problem{
		Kind: kindAudit, Text: "the last audit records were lost", Warning: true,
		Remedy: "make " + n.cfg.AuditDir() + " writable; the next record clears this warning",
	})
	n.problems.WatchError(n.placement.RetirementErr, problem.Problem{
		Kind: kindHandover, Text: "a decommission waits, because its audit files could not be copied", Warning: true,
		Remedy: "start the leaving node if it is down; if all other disks are full, free some space or add a node; " +
			"or give up the records: stop the leaving node, and decommission it with --lost",
	})
	n.problems.WatchError(n.memory.Shortage, problem.Problem{
		Kind: kindMemory, Text: "requests are being refused for lack of memory", Warning: true,
		Remedy: "find the client with `pontoon debug memory`, or raise --memory-limit",
	})
	if n.cfg.Lines != nil {
		n.problems.WatchError(n.cfg.Lines.Err, problem.Problem{
			Kind: kindLog, Text: "failed to write the log", Warning: true,
			Remedy: "check the program that reads it, or the disk of --log-outputs",
		})
	}
	n.spawn(func(ctx context.Context) { n.trust.runCertificates(ctx, &n.problems) })
}

// spaceProblems returns what would keep an engine from freeing disk space.
func spaceProblems(e *storage.Engine) (found []problem.Problem) {
	if lacks := e.Deletion.LacksBytes(); lacks > 0 {
		found = append(found, problem.Problem{
			Kind: kindDeletionSpace, Text: "deleting all of its keys at once could fill its disk", Warning: true,
			Remedy: "free " + humanize.Bytes(uint64(lacks)) + " on the disk first, or delete in small parts and compact after each",
		})
	}
	if e.FilesRetained() {
		found = append(found, problem.Problem{
			Kind: kindRetained, Text: "deleting its files frees no disk space, so it has stopped removing garbage", Warning: true,
			Remedy: "remove the file system's snapshots of --data-dir, or hard links to its files",
		})
	}
	return found
}

func watchConnections(n *Node, limit *listener.Limit) {
	n.problems.WatchError(limit.Rejections.Err, problem.Problem{
		Kind: kindConnections, Text: "new client connections are being closed", Severe: true,
		Remedy: "raise the open file limit (ulimit -n, LimitNOFILE), or find the client that leaks connections",
	})
}

func watchPausedClients(n *Node, s *api.Server) {
	n.problems.WatchError(s.SparedWatch, problem.Problem{
		Kind: kindMemory, Text: "clients are waiting for the memory of a paused watch", Warning: true,
		Remedy: "find the client with `pontoon debug memory`, and resume or stop it; its watch is ended after 5 minutes",
	})
}

func watchStalls(n *Node, t *grpcnet.Transport) {
	n.problems.Watch(func() []problem.Problem {
		var names []string
		for _, peer := range t.Stalling() {
			names = append(names, n.nameOf(peer))
		}
		if names == nil {
			return nil
		}
		return []problem.Problem{{
			Kind: kindStalling, Text: "connections to " + strings.Join(names, ", ") + " open, but keep stalling", Warning: true,
			Remedy: "check the network for packet loss, and whether it drops large packets (MTU)",
		}}
	})
}

// addOwn adds what only the responding node knows to an overview.
func addOwn(s placementAdmin, out *pontoonpb.OverviewResponse) {
	n := s.n
	overview.Add(out, n.claims.Problems(n.id.Node, s.peerName)...)
	overview.AddReported(out, n.id.Node, n.problems.List(), n.nameOf)
	if !n.isReady() { // not on the board, or every ordinary start would be a problem until the next report
		overview.Add(out, &pontoonpb.Problem{
			Kind: problem.KindStarting, Node: uint64(n.id.Node), Text: n.id.Name + " is starting, and serves no clients yet",
			Remedy: "its log says what it is waiting for",
		})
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
	leader := clusterView(s).Raft().Leader
	for _, p := range out.Problems {
		if p.Kind == overview.KindNoLeader && leader != 0 && leader != n.id.Node && n.net.Alive(leader) {
			p.Kind, p.Node = kindUnresponsive, uint64(leader)
			p.Text = fmt.Sprintf("the placement leader %s is reachable from %s, but its status did not arrive in time",
				n.nameOf(leader), n.nameOf(n.id.Node))
			p.Remedy = "if this persists, check its load, and whether the network drops large packets (MTU)"
		}
	}
	addOwn(s, out)
	return out
}
