package simnet

import "github.com/pontoon-kv/pontoon/proto/ids"

// endpoint identifies a process that is up.
type endpoint struct {
	id      ids.NodeID
	address string // empty without WithAddress
}

// WithAddress makes the node listen at an address, and reach another node only at the addresses that resolve returns,
// the preferred one first. resolve must neither block nor use the network. Give this option to all nodes of a network,
// or to none.
//
// Several processes of one node can be up at different addresses. Cuts and delays apply to all of them.
func WithAddress(address string, resolve func(ids.NodeID) []string) JoinOption {
	return func(d *Node) { d.address, d.resolve = address, resolve }
}

// dialLocked returns the process that answers a dial, or nil. If that dial gives no connection, the next one goes to
// the next process.
func (n *Network) dialLocked(from *Node, to ids.NodeID) *Node {
	if from.resolve == nil {
		return n.mu.nodes[endpoint{id: to}]
	}
	var listening []*Node
	for _, address := range from.resolve(to) {
		if d := n.mu.nodes[endpoint{to, address}]; d != nil {
			listening = append(listening, d)
		}
	}
	if len(listening) == 0 {
		return nil
	}
	d := listening[from.dials[to]%len(listening)]
	from.dials[to]++
	return d
}
