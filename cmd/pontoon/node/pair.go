package node

import (
	"bytes"
	"encoding/binary"
	"errors"

	"github.com/pontoon-kv/pontoon/storage"
)

// pairName is a node-local value that is the same random number in both engines of a node.
const pairName = "pair"

// pairEngines makes sure that the placement engine is the one that belongs to the data engine. An empty one,
// or another node's, would not have this node's votes. established says that the data engine had an identity
// before this start; until then, a crash may leave either engine without the other.
func (n *Node) pairEngines(established bool) error {
	want, _, err := n.data.GetNodeValue(pairName)
	if err != nil {
		return err
	}
	paired := len(want) > 0
	got, _, err := n.placementEngine.GetNodeValue(pairName)
	switch {
	case err != nil:
		return err
	case paired && bytes.Equal(got, want):
		return nil
	case paired && established:
		return &storage.CorruptError{Dir: n.cfg.DataDir, Cause: errors.New("placement/ is empty or belongs to another node than data/")}
	case !paired:
		want = binary.BigEndian.AppendUint64(nil, randomID())
	}
	if err := n.placementEngine.SetNodeValue(pairName, want); err != nil {
		return err
	}
	return n.data.SetNodeValue(pairName, want)
}

// Unpair lets a data engine start with any placement engine. It is for salvage, whose copies never rejoin
// their cluster.
func Unpair(data *storage.Engine) error { return data.SetNodeValue(pairName, nil) }
