package fsm

import (
	"cmp"
	"context"
	"fmt"
	"math/rand/v2"
	"strconv"
	"strings"

	"github.com/pontoon-kv/pontoon/internal/peer/identity"
	"github.com/pontoon-kv/pontoon/proto/ids"
)

// ErrStaleDirectory means that a peer has seen this node with data that its directory lacks: the directory was wiped,
// restored from a snapshot, or copied from a running node. The node fails, and so does every later Open.
var ErrStaleDirectory = identity.ErrRolledBack

// openGuard checks that the directory is this node's, and prepares the check by its peers.
func (n *Node) openGuard() (guard *identity.Guard, disk uint64, err error) {
	c := &n.cfg
	want := fmt.Sprintf("node %d of cluster %d in format 1", c.ID, c.ClusterID)
	if owner, err := n.remember("fsm/owner", want); err != nil || owner != want {
		return nil, 0, cmp.Or(err, fmt.Errorf("it holds %s, expected %s: correct Dir, ID or ClusterID", owner, want))
	}
	stored, err := n.remember("fsm/disk", fmt.Sprint(rand.Uint64()))
	disk, parseErr := strconv.ParseUint(stored, 10, 64)
	if err := cmp.Or(err, parseErr); err != nil {
		return nil, 0, err
	}
	guard, err = identity.Open(identity.Config{
		Self: ids.NodeID(c.ID), DiskID: disk, Engines: []identity.Engine{{Values: n.engine, Progress: &n.engine.Progress}},
		Timeout: c.ElectionTimeout, Logger: c.Logger,
		OnFatal: n.fail, Remedy: "open an empty directory with an unused ID, and add its replicas with AddReplica",
	})
	if err != nil {
		return nil, 0, err
	}
	guard.Enforce()
	return guard, disk, nil
}

// startNetwork connects to the peers. A directory that was refused waits for their decision, because a group with a
// single member would serve without them.
func (n *Node) startNetwork(guard *identity.Guard) error {
	refused := guard.RefusedBy() != 0
	if err := n.net.Start(); err != nil || !refused {
		return err
	}
	select {
	case <-guard.Settled():
		return nil
	case <-n.ctx.Done():
		return context.Cause(n.ctx)
	}
}

// remember returns the first value that was ever stored under a name.
func (n *Node) remember(name, value string) (string, error) {
	if first, ok, err := n.engine.GetNodeValue(name); ok || err != nil {
		return string(first), err
	}
	return value, n.engine.SetNodeValue(name, []byte(value))
}

// checkPeer rejects a node that has lost its votes and its log. Only a peer's first handshake waits for a sync.
func (n *Node) checkPeer(peer ids.NodeID, disk uint64) error {
	first, err := n.remember(fmt.Sprintf("fsm/disk/%d", peer), fmt.Sprint(disk))
	if err == nil && first != fmt.Sprint(disk) {
		n.wiped.Store(peer, nil)
		return fmt.Errorf("node %d"+wipedText+": give it an unused ID, and add its replicas with AddReplica", peer)
	}
	n.wiped.Delete(peer)
	return err
}

// wipedText identifies the error of checkPeer. It must not change, because peers match on it.
const wipedText = " has a new data directory"

// refuseIfWiped fails this node if a peer has rejected it with the error of checkPeer.
func refuseIfWiped(guard *identity.Guard, by ids.NodeID, rejected error) {
	if strings.Contains(rejected.Error(), wipedText) {
		guard.Refuse(by, fmt.Sprintf("node %d knows this node with another directory", by))
	}
}
