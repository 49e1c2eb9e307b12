package removal

import (
	"encoding/json"
	"fmt"
	"slices"
	"sync/atomic"

	"github.com/pontoon-kv/pontoon/multiraft/transport"
	"github.com/pontoon-kv/pontoon/proto/ids"
)

// exclusionsName is the node-local value that lists the excluded nodes.
const exclusionsName = "excluded"

// Store keeps node-local values durably.
type Store interface {
	GetNodeValue(name string) (value []byte, ok bool, err error)
	SetNodeValue(name string, value []byte) error
}

// Exclusions are the removed nodes with which this node has promised to exchange nothing. Other removed nodes can serve
// clients until they learn of their removal, because only placement replicas reject them, and only in a handshake.
type Exclusions struct {
	store Store
	net   transport.Transport
	nodes atomic.Pointer[[]ids.NodeID] // sorted
}

// OpenExclusions loads the exclusions. The caller enforces them in net's handshake, and with a Gate.
func OpenExclusions(store Store, net transport.Transport) (*Exclusions, error) {
	var nodes []ids.NodeID
	value, ok, err := store.GetNodeValue(exclusionsName)
	if ok && err == nil {
		err = json.Unmarshal(value, &nodes)
	}
	if err != nil {
		return nil, fmt.Errorf("failed to read the excluded nodes: %w", err)
	}
	e := &Exclusions{store: store, net: net}
	e.nodes.Store(&nodes)
	return e, nil
}

// ClearExclusions deletes the exclusions of a node that is not running.
func ClearExclusions(store Store) error { return store.SetNodeValue(exclusionsName, []byte("[]")) }

// Has reports whether a node is excluded. It does not block.
func (e *Exclusions) Has(node ids.NodeID) bool {
	_, found := slices.BinarySearch(*e.nodes.Load(), node)
	return found
}

// Add excludes nodes permanently, and drops the responses to their pending calls. Calls of Add must not overlap.
func (e *Exclusions) Add(nodes []ids.NodeID) error {
	added := slices.DeleteFunc(slices.Clone(nodes), e.Has)
	if len(added) == 0 {
		return nil
	}
	all := slices.Concat(*e.nodes.Load(), added)
	slices.Sort(all)
	value, err := json.Marshal(all)
	if err == nil {
		err = e.store.SetNodeValue(exclusionsName, value)
	}
	if err != nil {
		return fmt.Errorf("failed to store the excluded nodes: %w", err)
	}
	e.nodes.Store(&all)
	for _, node := range added {
		disconnect(e.net, node)
	}
	return nil
}
