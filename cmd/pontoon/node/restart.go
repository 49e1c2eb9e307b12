package node

import (
	"context"
	"slices"
	"sync"

	"github.com/pontoon-kv/pontoon/cmd/pontoon/node/internal/membership"
	"github.com/pontoon-kv/pontoon/placement"
	"github.com/pontoon-kv/pontoon/placement/catalog"
	"go.uber.org/zap"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
)

// If the disk has data, the --initial-… flags have no effect, as in etcd: the cluster may have grown since.
// Two properties of a node may change at a restart: its name, and the address at which other nodes reach it.

// address has the node's peer URLs that the cluster should know.
type address struct {
	mu   sync.Mutex
	urls []string // guarded by mu
}

func (a *address) get() []string {
	a.mu.Lock()
	defer a.mu.Unlock()
	return a.urls
}

func (a *address) set(urls []string) {
	a.mu.Lock()
	defer a.mu.Unlock()
	a.urls = urls
}

// restart takes over the identity of the data directory, and applies the changes that the flags make to it.
func (n *Node) restart(id identity) error {
	c := &n.cfg
	flags, standard := urlStrings(c.AdvertisePeerURLs), Default()
	var last []string // as the cluster knew them when this node last read them
	for _, m := range slices.Concat(id.Members, id.Peers) {
		switch {
		case m.ID == id.Node:
			last = m.PeerURLs
		case m.Name == c.Name && c.Name != id.Name && membership.SameURLs(m.PeerURLs, flags):
			return invalid("data-dir", "%s belongs to member %v %s, but the flags are for %s", c.DataDir, id.Node, id.Name, c.Name).
				fix("give each node its own directory")
		}
	}
	if id.Advertised == nil { // by a release that used the flag at every start
		id.Advertised = last
	}
	changed := !membership.SameURLs(flags, id.Advertised) && !membership.SameURLs(flags, urlStrings(standard.AdvertisePeerURLs))
	if changed || last == nil {
		last = flags
	}
	n.address.set(last)
	was := id
	if c.Name != standard.Name {
		id.Name = c.Name
	}
	id.Advertised = flags
	n.moved, n.unsaved = changed, changed || was.Name != id.Name || !membership.SameURLs(was.Advertised, flags)
	n.id, n.known = id, id
	return nil
}

// info returns the values with which the node registers.
func (n *Node) info() placement.NodeInfo {
	return placement.NodeInfo{
		ID: n.id.Node, Name: n.id.Name, PeerURLs: n.address.get(),
		ClientURLs: urlStrings(n.cfg.AdvertiseClientURLs), DiskID: n.id.DiskID, Incarnation: n.incarnation,
		Labels: n.cfg.Labels, Features: catalog.Features(),
	}
}

// register enters this process in the catalog. If the flags do not change the node's address, the one in the
// catalog counts. An operator may have changed it while the node was down.
func (n *Node) register(ctx context.Context) error {
	labels := n.cfg.Labels
	if n.boot == nil {
		m, err := n.record(ctx)
		if err != nil {
			return err
		}
		labels = keepJoined(labels, m.Labels)
		if m.Incarnation > n.incarnation || m.Incarnation == n.incarnation && !n.registered {
			return status.Errorf(codes.FailedPrecondition, "pontoon: %s is an old copy of the data directory of member %v %s, which has run %d times since: "+
				"restore the latest copy, or replace the member", n.cfg.DataDir, n.id.Node, n.id.Name, m.Incarnation-n.incarnation+1)
		}
		if !n.moved && len(m.PeerURLs) > 0 && !membership.SameURLs(m.PeerURLs, n.address.get()) {
			n.log.Info("this node is registered with another address, which takes precedence over --initial-advertise-peer-urls",
				zap.Strings("peer-urls", m.PeerURLs))
			n.address.set(m.PeerURLs)
		}
	}
	n.registered = true // maybe; so this process's own entry does not look like another process
	info := n.info()
	info.Labels = labels
	if err := n.client.RegisterNode(ctx, info); err != nil || !n.unsaved {
		return err
	}
	// The identity is saved only now. If a start fails before this point, it has changed nothing, and the
	// next start has to see the change as well.
	n.unsaved = false
	return n.known.save(n.data)
}

// record returns this node's entry in the catalog. It is at least as new as the call.
func (n *Node) record(ctx context.Context) (m placement.NodeInfo, err error) {
	// Without this, the answer may come from this node's own copy, which is as old as its last stop.
	if _, _, err := n.client.Confirm(ctx); err != nil {
		return m, err
	}
	nodes, err := n.client.Nodes(ctx)
	if i := slices.IndexFunc(nodes, func(m placement.NodeInfo) bool { return m.ID == n.id.Node }); i >= 0 {
		m = nodes[i]
	}
	return m, err
}
