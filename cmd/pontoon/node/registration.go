package node

import (
	"bytes"
	"context"
	"errors"
	"slices"
	"sync/atomic"
	"time"

	"github.com/pontoon-kv/pontoon/cluster/bootstrap"
	"github.com/pontoon-kv/pontoon/cluster/membership"
	"github.com/pontoon-kv/pontoon/cluster/peerurl"
	"github.com/pontoon-kv/pontoon/cluster/readiness"
	"github.com/pontoon-kv/pontoon/cmd/pontoon/node/internal/tokenclock"
	"github.com/pontoon-kv/pontoon/internal/clock"
	"github.com/pontoon-kv/pontoon/internal/sys/listener"
	"github.com/pontoon-kv/pontoon/placement"
	"github.com/pontoon-kv/pontoon/placement/balancer"
	"github.com/pontoon-kv/pontoon/placement/catalog"
	"github.com/pontoon-kv/pontoon/placement/control"
	"github.com/pontoon-kv/pontoon/placement/overview"
	"github.com/pontoon-kv/pontoon/placement/setting"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	"go.uber.org/zap"
)

// registrar enters a node's process in the catalog, makes the node ready, and keeps its stored identity up to date.
type registrar struct {
	n     *Node
	gate  *readiness.Gate
	moved bool // the flags give the node a different address than at its last start
	// left has the node's previous peer URLs if it has kept none of their addresses. It may then be a copy.
	left    []string
	checker *peerurl.Checker
	// listChanged wakes the checker.
	listChanged chan struct{}
	// registered is set once this process may be in the catalog. It belongs to runRegistration.
	registered bool
	// hashedRoot is the result of rootHash, and also belongs to runRegistration.
	hashedRoot []byte
	// stored is the identity to save, or nil until a bootstrap has committed. It gets a new name and address only once they
	// are registered: if a start fails before that, the next one has to see the change as well.
	stored atomic.Pointer[bootstrap.Identity]

	tokenClock *tokenclock.Clock
}

// registrationTimeout limits one attempt to read or change the node's entry in the catalog.
const registrationTimeout = 5 * time.Second

// If the disk has data, the --initial-… flags have no effect, as in etcd: the cluster may have grown since. Only the
// name and the peer URLs of a node may change at a restart.

// restart adopts the identity of the data directory, with the name and the address that the flags give it.
func (r *registrar) restart(id bootstrap.Identity) error {
	n, c := r.n, &r.n.cfg
	flags, standard := urlStrings(c.AdvertisePeerURLs), Default()
	var last []string // as the cluster knew them when this node last read them
	for _, m := range slices.Concat(id.Members, id.Peers) {
		switch {
		case m.ID == id.Node:
			last = m.PeerURLs
		case m.Name == c.Name && c.Name != id.Name && membership.SameURLs(m.PeerURLs, flags):
			return invalid("data-dir", "%s belongs to member %v %s, but the flags are for %s", c.DataDir, id.Node, id.Name, c.Name).
				Fix("give each node its own directory")
		}
	}
	if id.Advertised == nil { // saved by a release that used the flag at every start
		id.Advertised = last
	}
	changed := !membership.SameURLs(flags, id.Advertised) && !membership.SameURLs(flags, urlStrings(standard.AdvertisePeerURLs))
	if changed && len(last) > 0 && !membership.SharesURL(peerurl.Hosts(last), peerurl.Hosts(flags)) {
		r.left = last
	}
	if last == nil {
		last = flags
	}
	var wanted []string
	if changed {
		wanted = flags
	}
	n.address.Begin(last, wanted, namesOldAddress(c, last) || c.dialer().NoAddresses)
	r.stored.Store(new(id))
	if c.Name != standard.Name {
		id.Name = c.Name
	}
	id.Advertised = flags
	n.id, r.moved = id, changed
	return nil
}

// info returns the values with which the node registers.
func (r *registrar) info() placement.NodeInfo {
	n := r.n
	return placement.NodeInfo{
		ID: n.id.Node, Name: n.id.Name, PeerURLs: n.address.Get(),
		ClientURLs: urlStrings(n.cfg.AdvertiseClientURLs), DiskID: n.id.DiskID, Incarnation: n.incarnation,
		Labels: n.cfg.Labels, Features: catalog.Features(),
	}
}

// labelsName is the key of a node-local value with the configured labels that the node last registered.
const labelsName = "labels"

// register enters this process in the catalog. Unless the flags have a new and valid address, the one in the catalog
// takes precedence: an operator may have updated it while the node was down.
func (r *registrar) register(ctx context.Context) error {
	n := r.n
	last, _, err := n.data.GetNodeValue(labelsName)
	if err != nil {
		return err
	}
	labels, urls, pending := n.cfg.Labels, n.address.Get(), []string(nil)
	if n.boot == nil {
		l, err := n.peers.Refresh(ctx)
		if err != nil {
			return err
		}
		m := l.Node(n.id.Node)
		labels = membership.Labels(labels, m.Labels, last)
		n.members.NoteStart(m.State)
		if m.Incarnation > n.incarnation || m.Incarnation == n.incarnation && !r.registered {
			// The catalog also knows the starts under 0.4.0, which have no marks.
			n.guard.Refuse(n.id.Node, "the cluster has registered a later start of this member")
			return ErrRolledBack
		}
		if !r.moved && len(m.PeerURLs) > 0 && !membership.SameURLs(m.PeerURLs, n.address.Get()) {
			n.log.Info("this node is registered with another address, which takes precedence over --initial-advertise-peer-urls",
				zap.Strings("peer-urls", m.PeerURLs))
		}
		if n.address.Follow(l, m); r.moved || len(m.PeerURLs) > 0 {
			urls, pending = n.address.Choose(m.PeerURLs)
			n.address.Set(urls)
		}
	}
	r.registered = true // even if the call fails, so that a retry does not take this entry for another process
	info := r.info()
	info.Labels, info.PeerURLs = labels, urls
	if err := n.client.RegisterNode(ctx, info); err != nil {
		return err
	}
	if flag := membership.EncodeLabels(n.cfg.Labels); n.cfg.Labels != nil && !bytes.Equal(flag, last) {
		if err := n.data.SetNodeValue(labelsName, flag); err != nil {
			return err
		}
	}
	if err := r.saveIdentity(ctx, urls, pending); err != nil {
		return err
	}
	// A fence does not wait for members that have yet to register, so they must learn of earlier removals now.
	_, err = n.peers.Refresh(ctx)
	return err
}

// saveIdentity stores the name and the flag's URLs once the node is registered at urls.
func (r *registrar) saveIdentity(ctx context.Context, urls, pending []string) error {
	was, id := r.stored.Load(), r.n.id
	id.Advertised = r.n.address.Registered(urls, pending, id.Advertised, was.Advertised)
	if was.Name == id.Name && membership.SameURLs(was.Advertised, id.Advertised) {
		return nil
	}
	r.stored.Store(&id)
	err := r.n.peers.Save(context.WithoutCancel(ctx))
	if err != nil {
		r.stored.Store(was) // so that the next attempt saves it
	}
	return err
}

func (r *registrar) openChecker() {
	n := r.n
	r.checker = peerurl.NewChecker(peerurl.CheckerConfig{
		Self: n.id.Node, Address: &n.address, Moved: r.moved, Members: n.peers.Keeper, Nodes: n.peers.ids, Name: n.nameOf,
		Net: n.net, Dialer: n.cfg.dialer(), ListensWithTLS: slices.ContainsFunc(n.cfg.ListenPeerURLs, listener.Secure),
		Register: func(ctx context.Context, urls []string) error {
			info := r.info()
			info.PeerURLs, info.Labels = urls, nil // the catalog keeps the labels
			return n.client.RegisterNode(ctx, info)
		},
		Save:            r.saveIdentity,
		ElectionTimeout: n.cfg.ElectionTimeout, RegistrationTimeout: registrationTimeout, Tasks: n.support, Logger: n.log,
	})
}

// record returns this node's entry in the catalog, from a linearizable read.
func (r *registrar) record(ctx context.Context) (m placement.NodeInfo, err error) {
	l, err := r.n.peers.Refresh(ctx)
	if err != nil {
		return m, err
	}
	return l.Node(r.n.id.Node), nil
}

// runRegistration registers this process in the catalog. After that it admits clients.
func (r *registrar) runRegistration(ctx context.Context) {
	n := r.n
	if !r.awaitIdentity(ctx) {
		return
	}
	logged := time.Now()
	for {
		err := r.checker.CheckPending(ctx)
		attempt, cancel := context.WithTimeout(ctx, registrationTimeout)
		if err == nil {
			err = r.register(attempt)
		}
		if err == nil {
			err = n.users.First(attempt, r.rootHash)
		}
		if err == nil {
			err = n.frontend.restoreWatermarks(attempt)
		}
		cancel()
		switch {
		case err == nil:
			n.guard.Confirm()
			n.spawn(r.enforceIdentity)
			r.tokenClock.Join(ctx)
			n.spawn(r.tokenClock.Run)
			n.spawn(r.admitClients)
			n.spawn(r.runTwinCheck)
			n.spawn(func(ctx context.Context) { r.checker.Run(ctx, r.listChanged) })
			n.spawn(func(ctx context.Context) { runPublisher(ctx, n) })
			n.peers.setHints(nil) // the flags may be years old
			return
		case ctx.Err() != nil, errors.Is(err, ErrRolledBack):
			return
		case bootstrap.Permanent(err):
			n.fail(rejectionError(err))
			return
		case time.Since(logged) > 10*time.Second:
			logged = time.Now()
			r.logWaiting(ctx, err)
		}
		if !clock.Sleep(ctx, 20*time.Millisecond) {
			return
		}
	}
}

// logWaiting says why a node cannot register. If --join names a cluster that does not know the node, its data is
// probably left over from an earlier one. The node still waits, since it may be the flag that is out of date.
func (r *registrar) logWaiting(ctx context.Context, cause error) {
	n := r.n
	if r.logIdentityProblems() {
		return
	}
	for _, addr := range n.cfg.Join {
		attempt, cancel := context.WithTimeout(ctx, bootstrap.RequestTimeout)
		m, err := n.cfg.dialer().Introduce(attempt, addr, &pontoonpb.IntroduceRequest{Name: n.id.Name, Member: uint64(n.id.Node)})
		cancel()
		if err == nil && m.GetNode() == 0 {
			n.log.Error("the data directory belongs to another cluster than the --join address: to join that cluster, "+
				"start the node with an empty --data-dir", zap.String("data-dir", n.cfg.DataDir), zap.String("join", addr))
			return
		}
	}
	n.log.Warn("waiting for the cluster: check that a quorum of the placement nodes is running", zap.Error(cause))
}

// logAdvice warns if the cluster tolerates fewer failures than an etcd cluster of its size. Nodes that have
// not started yet count, because the first nodes of a new cluster start before the others.
func (r *registrar) logAdvice(ctx context.Context) {
	n := r.n
	nodes, err := n.client.StaleNodes(ctx)
	if err != nil {
		return // the node is stopping; cluster status has the same advice
	}
	all, err := n.client.StaleSettings(ctx)
	if err != nil {
		return
	}
	var c balancer.Cluster
	c.Settings, _ = control.SettingsOf(n.cfg.balance(), all[setting.Balance], nil)
	c.Settings.FollowMembers = string(all[setting.Replication]) == setting.FollowMembers
	for _, m := range nodes {
		c.Nodes = append(c.Nodes, balancer.Node{Labels: m.Labels, State: balancer.NodeState(m.State)})
	}
	for _, a := range overview.Advice(&c) {
		n.log.Warn("the replication factor is lower than etcd's", zap.String("detail", a.GetText()),
			zap.String("remedy", a.GetRemedy()))
	}
}
