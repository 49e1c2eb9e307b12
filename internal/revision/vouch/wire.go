package vouch

import (
	"encoding/binary"
	"errors"
	"sync"
	"time"

	"github.com/pontoon-kv/pontoon/internal/flow/pace"
	"github.com/pontoon-kv/pontoon/proto/ids"
)

// A request of MethodProve has two varints: a range and one of its replicas. The response has the greatest Raft term
// that the replica has promised (entered). A busy voter appends the least interval between calls in microseconds, which
// earlier releases ignore.

// EncodeRequest returns the request that asks a replica for the greatest term that it has promised.
func EncodeRequest(r ids.RangeID, replica ids.ReplicaID) []byte {
	b := binary.AppendUvarint(make([]byte, 0, 2*binary.MaxVarintLen64), uint64(r))
	return binary.AppendUvarint(b, uint64(replica))
}

// DecodeRequest is the inverse of EncodeRequest.
func DecodeRequest(payload []byte) (r ids.RangeID, replica ids.ReplicaID, ok bool) {
	first, n := binary.Uvarint(payload)
	second, m := binary.Uvarint(payload[max(n, 0):])
	return ids.RangeID(first), ids.ReplicaID(second), n > 0 && m > 0
}

// DecodeResponse decodes the outcome of a call.
func DecodeResponse(payload []byte, err error) (term uint64, interval time.Duration, _ error) {
	term, n := binary.Uvarint(payload)
	if err == nil && n <= 0 {
		err = errors.New("malformed proof response")
	}
	micros, _ := binary.Uvarint(payload[max(n, 0):])
	return term, time.Duration(micros) * time.Microsecond, err
}

// callsMax is the rate of calls above which a voter asks nodes to share more proofs. It is above the sequencer's limit,
// so that the proofs of exchanges that were throttled already do not wait again.
const callsMax = 20_000

// Load bounds the calls to a placement voter. The zero value is ready for use, and is safe for concurrent use.
type Load struct {
	mu       sync.Mutex
	governor pace.Governor // guarded by mu
}

// Observe counts a call. It returns a reply function that also tells the caller to slow down, if that is needed.
func (l *Load) Observe(from ids.NodeID, reply func([]byte, error)) func([]byte, error) {
	l.mu.Lock()
	l.governor.Limit = callsMax
	interval := l.governor.Observe(from, time.Now())
	l.mu.Unlock()
	if interval == 0 {
		return reply
	}
	return func(payload []byte, err error) {
		if err == nil {
			payload = binary.AppendUvarint(payload, uint64(interval.Microseconds()))
		}
		reply(payload, err)
	}
}
