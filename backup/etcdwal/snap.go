package etcdwal

import (
	"encoding/json"
	"errors"
	"fmt"
	"hash/crc32"
	"os"
	"path/filepath"

	"github.com/pontoon-kv/pontoon/proto/protoscan"
	"go.etcd.io/raft/v3/raftpb"
	"google.golang.org/protobuf/encoding/protowire"
	"google.golang.org/protobuf/proto"
)

// ErrNoSnapshot says that the file of a snapshot is missing or corrupt. etcd then tries the previous one.
var ErrNoSnapshot = errors.New("no valid snapshot file")

// Snapshot is the content of a .snap file.
type Snapshot struct {
	Conf  *raftpb.ConfState
	Store *Node // the root of the v2 store
}

// Node is a key or a directory of the v2 store. /0 has the membership, and /1 the keys of the v2 API.
type Node struct {
	Value    string
	Children map[string]*Node // nil for a key
}

// Child returns the node at a path below n. If there is none, it returns an empty key.
func (n *Node) Child(path ...string) *Node {
	for _, name := range path {
		if n != nil {
			n = n.Children[name]
		}
	}
	if n == nil {
		return &Node{}
	}
	return n
}

// ReadSnapshot reads the file of a snapshot that the log names. dir is member/snap.
func ReadSnapshot(dir string, of *raftpb.SnapshotMetadata) (*Snapshot, error) {
	file, err := os.ReadFile(filepath.Join(dir, fmt.Sprintf("%016x-%016x.snap", of.GetTerm(), of.GetIndex())))
	if errors.Is(err, os.ErrNotExist) {
		return nil, ErrNoSnapshot
	}
	if err != nil {
		return nil, err
	}
	return parseSnapshot(file, of)
}

// parseSnapshot parses {crc=1, data=2}. The data is a Raft snapshot, whose own data is the v2 store as JSON.
func parseSnapshot(file []byte, of *raftpb.SnapshotMetadata) (*Snapshot, error) {
	var (
		crc   uint64
		data  []byte
		snap  raftpb.Snapshot
		store struct{ Root *Node }
	)
	ok := protoscan.Fields(file, func(field protowire.Number, n uint64, b []byte) {
		switch field {
		case 1:
			crc = n
		case 2:
			data = b
		}
	})
	if !ok || crc != uint64(crc32.Checksum(data, castagnoli)) || proto.Unmarshal(data, &snap) != nil ||
		json.Unmarshal(snap.Data, &store) != nil {
		return nil, ErrNoSnapshot
	}
	m := snap.GetMetadata()
	if m.GetTerm() != of.GetTerm() || m.GetIndex() != of.GetIndex() {
		return nil, ErrNoSnapshot
	}
	return &Snapshot{Conf: m.GetConfState(), Store: store.Root.Child()}, nil
}
