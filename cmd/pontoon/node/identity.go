package node

import (
	"encoding/binary"

	"github.com/pontoon-kv/pontoon/storage"
)

// incarnationName is the node-local value that counts the starts.
const incarnationName = "incarnation"

// nextIncarnation counts the processes that have run on a data directory, and returns the number of this one.
func nextIncarnation(e *storage.Engine) (uint64, error) {
	v, ok, err := e.GetNodeValue(incarnationName)
	if err != nil {
		return 0, err
	}
	n := uint64(0)
	if ok && len(v) == 8 {
		n = binary.BigEndian.Uint64(v)
	}
	n++
	return n, e.SetNodeValue(incarnationName, binary.BigEndian.AppendUint64(nil, n))
}
