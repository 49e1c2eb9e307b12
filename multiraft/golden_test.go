package multiraft

import (
	"fmt"
	"strings"
	"testing"

	"github.com/pontoon-kv/pontoon/internal/testing/golden"
	"go.etcd.io/raft/v3/raftpb"
	"google.golang.org/protobuf/proto"
)

// TestWire compares the bytes of one note of each kind, and of a Raft message, because nodes of other
// releases have to read them.
func TestWire(t *testing.T) {
	var b strings.Builder
	for kind := noteSleep; kind <= noteNoSpace; kind++ {
		fmt.Fprintf(&b, "note %d: %x\n", kind, note{kind: kind, from: 2, term: 300, commit: 70000, serial: 5}.encode())
	}
	m := &raftpb.Message{
		Type: raftpb.MsgApp.Enum(), To: proto.Uint64(1), From: proto.Uint64(2), Term: proto.Uint64(3), LogTerm: proto.Uint64(3),
		Index: proto.Uint64(9), Commit: proto.Uint64(8), Entries: []*raftpb.Entry{{Term: proto.Uint64(3), Index: proto.Uint64(10), Data: []byte("data")}},
	}
	fmt.Fprintf(&b, "message: %x\n", encodeMessage(m))
	stamp := note{kind: noteStamped, from: 2, term: 3, commit: 7, serial: 4}
	fmt.Fprintf(&b, "stamped message: %x\n", encodeMessageAfter(stamp.encode(), m))
	golden.Check(t, "wire.txt", b.String())
}
