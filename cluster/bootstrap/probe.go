package bootstrap

import (
	"cmp"
	"context"
	"errors"
	"slices"
	"strings"
	"time"

	"github.com/pontoon-kv/pontoon/internal/clock"
	"github.com/pontoon-kv/pontoon/internal/peer/rejection"
	"github.com/pontoon-kv/pontoon/internal/text/flagerr"
	"github.com/pontoon-kv/pontoon/multiraft/transport"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	"go.uber.org/zap"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"
)

const (
	// Timeout is how long a bootstrap waits for unreachable nodes.
	Timeout = time.Minute
	// probeInterval is the time between two rounds of probes.
	probeInterval = 100 * time.Millisecond
)

// searches reports whether the --join addresses are asked too. A migration or a restore in place is an operator's
// decision to replace the earlier cluster.
func (b *Bootstrapper) searches() bool {
	return b.cfg.SameForAll && !b.cfg.Dialer.NoAddresses && b.Plan.history.Inheritance() == nil
}

// Wait returns nil once this node may take part in the cluster, or an error if it never may. net must be started,
// and must record its rejections. register enters this node's disk in the catalog: in a cluster that has data, that
// must precede its first vote.
func (b *Bootstrapper) Wait(
	ctx context.Context, net transport.Transport, rejections *Rejections, register func(context.Context) error,
) error {
	began := time.Now()
	logged := began.Add(RequestTimeout - LogInterval)
	survivors := survivorSearch{cfg: b.cfg, imported: b.imported(), found: map[string]string{}}
	for {
		var existing error
		if b.searches() {
			existing = survivors.round(ctx)
		}
		if len(survivors.blockers()) > 0 || survivors.absent > 0 {
			began = time.Now() // a stalled node is often restarted next, and needs the full timeout to return
		}
		missing, hasData, err := b.probePeers(ctx, net, rejections)
		if err == nil {
			err = b.checkRejections(rejections.all())
		}
		switch {
		case err != nil: // a peer may still reject the old disk of a member that the quorum has removed
			return cmp.Or(existing, err)
		case ctx.Err() != nil:
			return ctx.Err()
		case hasData:
			attempt, cancel := context.WithTimeout(ctx, RequestTimeout)
			err = register(attempt)
			if cancel(); err == nil {
				return nil
			} else if Permanent(err) {
				return b.explain(err)
			}
		case existing != nil: // after hasData: the listed nodes may have just bootstrapped the cluster that was found
			return existing
		case len(survivors.blockers()) > 0:
		case survivors.absent > 0:
		case len(missing) == 0 && (!b.searches() || survivors.allEmpty()):
			return nil
		case b.Plan.history.Inheritance() != nil && 2*len(missing) < len(b.Plan.Nodes):
			return nil // as in etcd, a quorum of a migrated or restored cluster serves without the others
		case time.Since(began) >= Timeout:
			return b.proceedWithout(missing, survivors.down, rejections.all())
		}
		if time.Since(logged) >= LogInterval {
			logged = time.Now()
			if hasData {
				b.cfg.Logger.Warn("the cluster has data, and a quorum is required to confirm that this node is new: start the other nodes",
					zap.Error(err))
			} else {
				b.logWait(&survivors, missing, Timeout-time.Since(began).Round(time.Second))
			}
		}
		if !clock.Sleep(ctx, probeInterval) {
			return ctx.Err()
		}
	}
}

// logWait says which nodes a bootstrap is waiting for. left is the rest of Timeout.
func (b *Bootstrapper) logWait(survivors *survivorSearch, missing []unreachable, left time.Duration) {
	switch {
	case b.Plan.history != nil && len(survivors.running) > 0:
		b.cfg.Logger.Warn("waiting for nodes that may still be importing: see their logs", zap.Strings("nodes", survivors.running))
	case len(survivors.blockers()) > 0:
		b.cfg.Logger.Warn("not bootstrapping, because a node at a --join address may have data: restore the quorum of its "+
			"cluster; or, for a new cluster, stop that node and restart this one", zap.Strings("nodes", survivors.blockers()))
	case len(survivors.silent) > 0:
		b.cfg.Logger.Warn("not bootstrapping, because Kubernetes lists members that may have data: start their pods. To start an empty "+
			"cluster instead, run: kubectl annotate services -l app.kubernetes.io/name="+b.cfg.PublishedAs+" pontoon-members-",
			zap.Strings("unreachable", survivors.silent))
	case survivors.absent > 0:
		b.cfg.Logger.Warn("not bootstrapping until all expected nodes respond, in case one of them has data: start them. "+
			"If the cluster is new, and they start later or a --join address leads only to ready nodes, restart this node "+
			survivors.override(), zap.Int("expected", cmp.Or(b.cfg.Expect, len(b.cfg.Join))),
			zap.Int("absent", survivors.absent), zap.Strings("unreachable", append(causes(missing), survivors.down...)))
	case len(missing) == 0 && len(survivors.down) > 0:
		b.cfg.Logger.Warn("waiting for the nodes in --join before bootstrapping, in case one of them has data",
			zap.Strings("unreachable", survivors.down), zap.Duration("at-most", left))
	case len(missing) > 0:
		b.cfg.Logger.Warn("waiting for the nodes in --initial-cluster before bootstrapping, in case one of them has data",
			zap.Stringers("unreachable", missing), zap.Strings("why", causes(missing)),
			zap.Duration("at-most", left))
	}
}

// imported returns this node's identity if it has imported data, and otherwise nil.
func (b *Bootstrapper) imported() *Identity {
	if b.Plan.history == nil {
		return nil
	}
	return &b.Identity
}

// expects reports whether an introduction is from the cluster for which a node has imported, which started without it.
// Joining would discard the import, which its ranges may need for quorum. imported may be nil.
func expects(intro *pontoonpb.Introduction, imported *Identity) bool {
	return imported != nil && intro.GetClusterId() == imported.WireID() && ids.NodeID(intro.GetNode()) == imported.Node
}

// unreachable is a listed node that does not respond under its ID.
type unreachable struct {
	Member
	down  bool  // no process responds at its address
	cause error // may be nil
}

func (m unreachable) String() string { return m.Name + "=" + strings.Join(m.PeerURLs, ",") }

func causes(missing []unreachable) (out []string) {
	for _, m := range missing {
		out = append(out, m.Name+": "+cmp.Or(rejection.Text(m.cause), "no response"))
	}
	return out
}

// proceedWithout decides on the nodes that are still unreachable after Timeout. One that is down is left out, as in
// etcd. But another node at its address, or one that rejects this node, may have data, so that is an error.
func (b *Bootstrapper) proceedWithout(missing []unreachable, joinDown []string, rejections map[ids.NodeID]error) error {
	for _, m := range missing {
		reason, rejected := rejections[m.ID]
		if m.down && !rejected {
			continue
		}
		if rejection.TLSFailed(m.cause) {
			return flagerr.Invalid("initial-cluster", "%v is reachable and may have data, but the request to it failed: %s", m, rejection.Text(m.cause)).
				Fix("check that the peer certificates of both nodes are valid, and that each trusts the other's CA")
		}
		text := cmp.Or(rejection.Text(reason), "another node is starting there")
		return flagerr.Invalid("initial-cluster", "%v cannot be used: %s", m, text).
			Fix("if this node belongs to a cluster that has data, start it with --join, or with --initial-cluster-state=existing after " +
				"`etcdctl member add`")
	}
	b.cfg.Logger.Warn("bootstrapping the cluster without a response from some nodes", zap.Stringers("unreachable", missing),
		zap.Strings("join", joinDown))
	return nil
}

// checkRejections fails if a peer knows this node as removed or with another disk, or if most nodes belong to another
// cluster, which means that this node's flags are wrong. Other rejections matter only after Timeout: an address that
// leads to the wrong node of this cluster may yet be corrected.
func (b *Bootstrapper) checkRejections(rejections map[ids.NodeID]error) error {
	foreign := 0
	for _, reason := range rejections {
		switch rejection.Of(reason).GetReason() {
		case rejection.Removed, rejection.Fenced, rejection.OtherDisk:
			return b.explain(reason)
		case rejection.OtherCluster:
			if foreign++; foreign > len(b.Plan.Nodes)/2 {
				return b.explain(reason)
			}
		}
	}
	return nil
}

// explain turns a rejection by a cluster that has data into an error for the operator.
func (b *Bootstrapper) explain(reason error) error {
	switch rejection.Of(reason).GetReason() {
	case rejection.Removed, rejection.Fenced:
		if b.cfg.SameForAll {
			return ErrRejoin
		}
		return flagerr.Invalid("initial-cluster", "the cluster has data, and member %v %s was removed from it", b.Identity.Node, b.Identity.Name).
			Fix("add it with `etcdctl member add` and start it with --initial-cluster-state=existing, or start it with --join")
	case rejection.OtherDisk:
		return b.cfg.AlreadyBootstrapped(b.Identity, reason)
	}
	return Rejected(reason)
}

// probePeers probes all other nodes concurrently. An error is permanent.
func (b *Bootstrapper) probePeers(
	ctx context.Context, net transport.Transport, rejections *Rejections,
) (missing []unreachable, hasData bool, permanent error) {
	round, cancel := context.WithTimeout(ctx, RequestTimeout)
	defer cancel()
	type result struct {
		unreachable
		nodes          []*pontoonpb.NodeRecord
		err, permanent error
	}
	results := make(chan result, len(b.Plan.Nodes))
	for _, m := range b.Plan.Nodes {
		if m.ID != b.Identity.Node {
			go func() {
				r := result{Member: m}
				if r.nodes, r.err = CatalogNodes(round, net, m.ID); r.err != nil {
					r.down, r.cause, r.permanent = b.probeAddress(ctx, m) // round may have expired
				}
				results <- r
			}()
		}
	}
	for range len(b.Plan.Nodes) - 1 {
		r := <-results
		permanent = cmp.Or(permanent, r.permanent)
		if r.err != nil {
			missing = append(missing, r.unreachable)
			continue
		}
		rejections.forget(r.ID)
		hasData = hasData || slices.ContainsFunc(r.nodes, func(n *pontoonpb.NodeRecord) bool { return n.GetDiskId() != 0 })
	}
	slices.SortFunc(missing, func(x, y unreachable) int { return cmp.Compare(x.Name, y.Name) })
	return missing, hasData, permanent
}

// probeAddress probes the address of a node that does not respond under its ID. The member may have been replaced,
// or the flags may describe another cluster. A permanent error means that a cluster with data responded.
func (b *Bootstrapper) probeAddress(ctx context.Context, m Member) (down bool, cause, permanent error) {
	c := b.cfg
	if c.Dialer.NoAddresses {
		return true, nil, nil
	}
	ctx, cancel := context.WithTimeout(ctx, RequestTimeout)
	defer cancel()
	intro, err := c.Dialer.Introduce(ctx, m.PeerURLs[0], &pontoonpb.IntroduceRequest{Name: c.Name, PeerUrls: c.PeerURLs})
	text := rejection.Text(err)
	switch {
	case expects(intro, b.imported()):
		return false, nil, nil
	case err == nil:
		text = "it expects this node"
	case Permanent(err):
		return false, nil, c.AlreadyBootstrapped(b.Identity, err)
	case status.Code(err) == codes.NotFound:
	case rejection.Of(err) != nil: // a node that is not ready yet
		return false, err, nil
	default:
		return !rejection.TLSFailed(err), err, nil
	}
	if c.SameForAll {
		return false, nil, ErrRejoin
	}
	return false, nil, flagerr.Invalid("initial-cluster", "%s at %s belongs to a cluster that has data (%s)", m.Name, m.PeerURLs[0], text).
		Fix("to join it, start this node with --join, or with --initial-cluster-state=existing after `etcdctl member add`")
}

// CatalogNodes returns the nodes in a peer's copy of the catalog, or none if it has no copy.
func CatalogNodes(ctx context.Context, net transport.Transport, peer ids.NodeID) ([]*pontoonpb.NodeRecord, error) {
	payload, err := proto.Marshal(&pontoonpb.PlacementCall{
		Kind: &pontoonpb.PlacementCall_Query{Query: &pontoonpb.BookQuery{Nodes: true}},
	})
	if err != nil {
		return nil, err
	}
	response, err := transport.Call(ctx, net, peer, transport.MethodPlacement, payload)
	if _, ok := errors.AsType[*ids.NotLeaderError](err); ok {
		return nil, nil
	}
	if err != nil {
		return nil, err
	}
	r := &pontoonpb.PlacementReply{}
	err = proto.Unmarshal(response, r)
	return r.GetNodes(), err
}
