package node

import "github.com/pontoon-kv/pontoon/internal/mesh"

// newMesh makes the node's transport, which relays around broken links.
func (n *Node) newMesh(p TransportParams) (*mesh.Mesh, error) {
	open := n.cfg.Transport
	if open == nil {
		open = n.newGRPCTransport
	}
	direct, err := open(p)
	if err != nil {
		return nil, err
	}
	return mesh.New(direct, mesh.Config{
		Self: p.Self, DiskID: p.DiskID, Incarnation: p.Incarnation, Nodes: n.peers.ids, CheckPeer: p.CheckPeer,
		Timeout: p.LivenessTimeout, Logger: n.log.Named("mesh"), Registerer: n.cfg.Registerer,
	}), nil
}

// ReachesLeaders is an optional part of router.Cluster.
func (c clusterView) ReachesLeaders() error { return c.n.agent.ReachesLeaders() }
