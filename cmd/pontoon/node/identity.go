package node

import (
	"encoding/binary"
	"errors"

	"github.com/pontoon-kv/pontoon/cmd/pontoon/node/internal/bootstrap"
	"github.com/pontoon-kv/pontoon/proto/ids"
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

// IdentityOf returns the node to which a data directory belongs.
func IdentityOf(c *Config) (ids.NodeID, error) {
	e, err := storage.Open(storage.Config{Dir: c.EngineDir(), FS: c.FS, KeepGarbage: true, Logger: c.Logger})
	if err != nil {
		return 0, err
	}
	id, ok, err := bootstrap.LoadIdentity(e)
	if err == nil && !ok {
		err = errors.New("the data directory has no node identity")
	}
	return id.Node, errors.Join(err, e.Close())
}
