package ids

import (
	"cmp"
	"encoding/binary"
	"fmt"
)

// Attempt identifies one try of a transaction over several ranges. A retry is a new attempt, and the locks
// and outcome of one attempt never apply to another.
type Attempt struct {
	Node        NodeID // the coordinator
	Incarnation uint64 // of the coordinator's process
	Seq         uint64 // of the transaction in that process
	Number      uint32 // of the try, counted within the transaction
}

// attemptLen is the length of an encoded attempt.
const attemptLen = 8 + 8 + 8 + 4

// Append appends the attempt's fixed-length form. These forms sort as the attempts do.
func (a Attempt) Append(dst []byte) []byte {
	dst = binary.BigEndian.AppendUint64(dst, uint64(a.Node))
	dst = binary.BigEndian.AppendUint64(dst, a.Incarnation)
	dst = binary.BigEndian.AppendUint64(dst, a.Seq)
	return binary.BigEndian.AppendUint32(dst, a.Number)
}

// ParseAttempt is the inverse of Append.
func ParseAttempt(b []byte) (Attempt, error) {
	if len(b) != attemptLen {
		return Attempt{}, fmt.Errorf("invalid attempt ID: expected %d bytes, got %d", attemptLen, len(b))
	}
	return Attempt{
		Node: NodeID(binary.BigEndian.Uint64(b)), Incarnation: binary.BigEndian.Uint64(b[8:]),
		Seq: binary.BigEndian.Uint64(b[16:]), Number: binary.BigEndian.Uint32(b[24:]),
	}, nil
}

// String returns a short form: coordinator, transaction and try.
func (a Attempt) String() string { return fmt.Sprintf("%v/%d.%d", a.Node, a.Seq, a.Number) }

// Age orders transactions and requests that conflict. The older one has precedence. Age is logical, so that
// no clock decides which one waits. It is the greatest revision that was known where the transaction began,
// then the node and a number of that node.
type Age struct {
	Revision Revision
	Node     NodeID
	Seq      uint64
}

// Compare compares two ages. It is negative if a is older.
func (a Age) Compare(b Age) int {
	return cmp.Or(cmp.Compare(a.Revision, b.Revision), cmp.Compare(a.Node, b.Node), cmp.Compare(a.Seq, b.Seq))
}
