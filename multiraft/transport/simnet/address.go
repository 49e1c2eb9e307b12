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

// WithLookup translates the addresses that a node dials, as DNS does. lookup must neither block nor use the network.
func WithLookup(lookup func(address string) string) JoinOption {
	return func(d *Node) { d.lookup = lookup }
}

// dialLocked returns the process that answers a dial, or nil, and the address that was dialed. If that dial gives no
// connection, the next one goes to the next address.
func (n *Network) dialLocked(from *Node, to ids.NodeID) (*Node, string) {
	if from.resolve == nil {
		return n.mu.nodes[endpoint{id: to}], ""
	}
	var listening []string
	for _, address := range from.resolve(to) {
		if n.mu.nodes[endpoint{to, from.lookup(address)}] != nil {
			listening = append(listening, address)
		}
	}
	if len(listening) == 0 {
		return nil, ""
	}
	address := listening[from.dials[to]%len(listening)]
	from.dials[to]++
	return n.mu.nodes[endpoint{to, from.lookup(address)}], address
}
