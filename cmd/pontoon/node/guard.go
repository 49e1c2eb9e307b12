package node

import (
	"cmp"
	"context"
	"fmt"
	"strings"
	"time"

	"github.com/pontoon-kv/pontoon/cmd/pontoon/node/internal/bootstrap"
	"github.com/pontoon-kv/pontoon/cmd/pontoon/node/internal/membership"
	"github.com/pontoon-kv/pontoon/internal/clock"
	"github.com/pontoon-kv/pontoon/internal/peer/identity"
	"github.com/pontoon-kv/pontoon/internal/problem"
	"github.com/pontoon-kv/pontoon/placement/catalog"
	"github.com/pontoon-kv/pontoon/storage"
	"go.uber.org/zap"
)

// ErrRolledBack stops a node whose data directory is older than a peer remembers, such as a restored volume snapshot or
// the copy of a running member. The data is kept, and later starts fail too.
var ErrRolledBack = identity.ErrRolledBack

// The problems that the identity check finds.
const (
	kindOldDisk    = "old-disk"
	kindForked     = "forked-history"
	kindNewAddress = "new-address"
)

const (
	oldDiskRemedy = "if the member still runs elsewhere, delete this copy; if every range has quorum without the member, " +
		"replace it like one with a lost disk; otherwise, as after a restore of volume snapshots, stop all nodes and run " +
		"`pontoon salvage` on all data directories"
	forkRemedy = "stop all nodes and run `pontoon salvage` on the data directories that have the writes you need; or, to keep " +
		"the state that is being served, replace the members that refuse it"
)

// openGuard starts the identity check of this process.
func openGuard(n *Node) (err error) {
	n.guard, err = identity.Open(identity.Config{
		Self: n.id.Node, DiskID: n.id.DiskID, Incarnation: n.incarnation, Engines: []*storage.Engine{n.data, n.placementEngine},
		Cluster: &identity.Cluster{
			Members: n.peers.ids, Voters: n.placementVoters, Removed: n.peers.removed, Lists: n.peers.lists, Name: n.nameOf,
		},
		MovedTo: n.registrar.unadmitted(), Timeout: n.cfg.ElectionTimeout,
		Remedy: oldDiskRemedy, Logger: n.log,
		OnFatal: func(err error) { n.fail(fmt.Errorf("%s: %w", n.cfg.DataDir, err)) },
	})
	if err == nil {
		n.problems.Watch(n.registrar.identityProblems)
	}
	return err
}

// unadmitted returns the node's peer URLs if the cluster has yet to admit them.
func (r *registrar) unadmitted() []string {
	if r.left == nil || r.operatorAdmits() {
		return nil
	}
	return r.n.address.get()
}

// operatorAdmits reports whether --moved-from is about this move. The flag names the old address, so that it cannot
// admit a later copy if it stays in the configuration.
func (r *registrar) operatorAdmits() bool {
	return membership.SharesURL(hostsOf(r.left), hostsOf(strings.Split(r.n.cfg.MovedFrom, ",")))
}

func (r *registrar) identityProblems() (out []problem.Problem) {
	n := r.n
	for peer, conflict := range n.guard.Conflicts() {
		var p problem.Problem
		switch conflict {
		case identity.PeerBehind:
			p = problem.Problem{Kind: kindOldDisk, Node: peer, Remedy: oldDiskRemedy,
				Text: "it was started on an old copy of its data directory, and is refused"}
		case identity.Forked:
			p = problem.Problem{Kind: kindForked, Node: peer, Remedy: forkRemedy, Severe: true,
				Text: "the cluster has continued from an old copy of its data directory, and may lack writes that " + n.id.Name + " has"}
		case identity.SelfBehind:
			p = problem.Problem{Kind: kindForked, Remedy: forkRemedy, Severe: true, BlocksRestart: true,
				Text: "it runs on an old copy of its data directory, and " + n.nameOf(peer) + " refuses it; acknowledged writes may be missing"}
		case identity.Unadmitted:
			p = problem.Problem{Kind: kindNewAddress,
				Text: "it has a new peer address, and does not vote until the other placement nodes have admitted that",
				Remedy: "start them; or, if most nodes have moved and the member is stopped at its old address, restart it with " +
					"--moved-from=" + r.left[0] + " and with the new addresses in --initial-cluster"}
		}
		out = append(out, p)
	}
	return out
}

// awaitIdentity waits for the identity check, and logs what holds it up. It returns false if ctx ends first.
func (r *registrar) awaitIdentity(ctx context.Context) bool {
	n := r.n
	for wait := 3 * n.cfg.ElectionTimeout; ; wait = bootstrap.LogInterval {
		select {
		case <-n.guard.Settled():
			return true
		case <-ctx.Done():
			return false
		case <-time.After(wait):
		}
		if !r.logIdentityProblems() {
			n.log.Warn("waiting for peers to accept this node's data directory")
		}
	}
}

// logIdentityProblems reports whether there were any.
func (r *registrar) logIdentityProblems() bool {
	n, problems := r.n, r.identityProblems()
	for _, p := range problems {
		n.log.Error("a member has not passed the identity check", zap.String("member", n.nameOf(cmp.Or(p.Node, n.id.Node))),
			zap.String("detail", p.Text), zap.String("remedy", p.Remedy))
	}
	return len(problems) > 0
}

// enforceIdentity enables the check once no node can be rolled back to 0.4.0.
func (r *registrar) enforceIdentity(ctx context.Context) {
	for !r.n.agent.InForce(catalog.FeatureDiskChecks) {
		if !clock.Rest(ctx, noticePeriod) {
			return
		}
	}
	r.n.guard.Enforce()
}
