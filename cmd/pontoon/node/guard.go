package node

import (
	"cmp"
	"context"
	"fmt"
	"strings"
	"time"

	"github.com/pontoon-kv/pontoon/cluster/bootstrap"
	"github.com/pontoon-kv/pontoon/cluster/membership"
	"github.com/pontoon-kv/pontoon/cluster/peerurl"
	"github.com/pontoon-kv/pontoon/internal/clock"
	"github.com/pontoon-kv/pontoon/internal/observe/problem"
	"github.com/pontoon-kv/pontoon/internal/peer/identity"
	"github.com/pontoon-kv/pontoon/placement/catalog"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	"github.com/pontoon-kv/pontoon/storage"
	"go.uber.org/zap"
)

// ErrRolledBack stops a node whose data directory is older than a peer remembers, such as a restored volume snapshot or
// the copy of a running member. The data is kept, and later starts fail too.
var ErrRolledBack = identity.ErrRolledBack

// refusedRemedy is for the refused node, which cannot ask the cluster which case applies.
const refusedRemedy = "if the member runs elsewhere, delete this copy. If the cluster works without it, " + problem.Replace +
	". If the cluster has continued from this directory, stop the member that refuses it, start this node again, and " +
	"follow its log. Otherwise, as after a restore of volume snapshots, " + problem.Salvage

// openGuard starts the identity check of this process.
func openGuard(n *Node) (err error) {
	n.guard, err = identity.Open(identity.Config{
		Self: n.id.Node, DiskID: n.id.DiskID, Incarnation: n.incarnation,
		Engines: []identity.Engine{identityEngine(n.data), identityEngine(n.placementEngine)},
		Cluster: &identity.Cluster{
			Members: n.peers.ids, Voters: n.peers.voters, Removed: n.peers.Rejects, Lists: n.peers.lists, Name: n.nameOf,
			List: n.peers.Keeper, Separated: n.separated, Reject: n.rejectSeparated, Rejected: n.rejected,
		},
		MovedTo: n.registrar.unadmitted(), Timeout: n.cfg.ElectionTimeout,
		Remedy: refusedRemedy, Logger: n.log,
		OnFatal: func(err error) { n.fail(fmt.Errorf("%s: %w", n.cfg.DataDir, err)) },
	})
	if err == nil {
		n.problems.Watch(n.registrar.identityProblems)
		n.problems.Watch(func() []*pontoonpb.Problem { return n.address.Problems(n.peers.List().Node(n.id.Node).PeerURLs) })
	}
	return err
}

// unadmitted returns the node's peer URLs if the cluster has yet to admit them.
func (r *registrar) unadmitted() []string {
	if r.left == nil || namesOldAddress(&r.n.cfg, r.left) {
		return nil
	}
	return r.n.id.Advertised
}

// namesOldAddress reports whether --moved-from is about this move. The flag names the old address, so that it cannot
// admit a later copy if it stays in the configuration.
func namesOldAddress(c *Config, old []string) bool {
	return membership.SharesURL(peerurl.Hosts(old), peerurl.Hosts(strings.Split(c.MovedFrom, ",")))
}

func (r *registrar) identityProblems() (out []*pontoonpb.Problem) {
	n := r.n
	for peer, conflict := range n.guard.Conflicts() {
		var p *pontoonpb.Problem
		switch conflict {
		case identity.PeerBehind:
			p = problem.OldDisk.On(peer, "it was started on an old copy of its data directory, and is refused")
			if !n.client.Served() {
				p.Remedy = problem.OldDiskOutage.Remedy
			}
		case identity.Forked:
			p = problem.Forked.On(peer,
				"the cluster has continued from an old copy of its data directory, and may lack writes that "+n.id.Name+" has")
		case identity.SelfBehind:
			p = problem.Forked.New(
				"it runs on an old copy of its data directory, and " + n.nameOf(peer) + " refuses it; acknowledged writes may be missing")
			p.BlocksRestart = true
		case identity.Awaited:
			name := n.nameOf(peer)
			p = problem.RefusalPending.New("it waits for "+name+", which has refused its data directory as an old copy", "PEER", name)
		case identity.Unadmitted:
			p = problem.NewAddress.On(peer, "it has a new peer address, and does not vote until the other nodes have admitted that")
			if peer == n.id.Node {
				p.Node, p.Remedy = 0, p.Remedy+"; "+n.id.Name+" needs --moved-from="+r.left[0]
				if n.cfg.MovedFrom != "" {
					p.Remedy += ", but has " + n.cfg.MovedFrom
				}
			}
		}
		out = append(out, p)
	}
	return out
}

// recoveryObstacle says why a range recovery is the wrong tool, or returns "".
func (r *registrar) recoveryObstacle() string {
	for _, p := range r.identityProblems() {
		if p.Kind != problem.Forked.Name && p.Kind != problem.RefusalPending.Name { // the side that is kept may need a recovery
			return fmt.Sprintf("%s: %s; %s. To give up that member instead, stop it and restart %s",
				r.n.nameOf(cmp.Or(ids.NodeID(p.Node), r.n.id.Node)), p.Text, problem.OutageRemedy(p.Kind), r.n.id.Name)
		}
	}
	return ""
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
		n.log.Warn("a member has not passed the identity check", zap.String("member", n.nameOf(cmp.Or(ids.NodeID(p.Node), n.id.Node))),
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

func identityEngine(e *storage.Engine) identity.Engine {
	return identity.Engine{Values: e, Progress: &e.Progress}
}
