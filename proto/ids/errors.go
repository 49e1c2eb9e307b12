package ids

import (
	"errors"
	"fmt"
)

// The typed errors below are those with which a range may answer another node. Every other error must be one
// of etcd's own; anything else is a bug. The zero values work with errors.As.

// NotLeaderError says that the replica does not lead its range. The request had no effect. Leader is a hint
// and may be zero.
type NotLeaderError struct {
	Range  RangeID
	Leader NodeID
}

func (e *NotLeaderError) Error() string {
	if e.Leader == 0 {
		return fmt.Sprintf("range %d has no known leader", e.Range)
	}
	return fmt.Sprintf("range %d: not the leader (leader is on node %v)", e.Range, e.Leader)
}

// WrongRangeError says that the range does not own all keys of the request, or that the node has no such
// range. The request had no effect. Descriptors are the newer ones that the node knows for these keys. There
// may be none.
type WrongRangeError struct {
	Range       RangeID
	Descriptors []*Descriptor
}

func (e *WrongRangeError) Error() string {
	return fmt.Sprintf("range %d does not own the requested keys", e.Range)
}

// NotAppendedError says that a mutation certainly has no effect. It never reached its range's log, or was
// overwritten there. It may be sent again.
type NotAppendedError struct {
	Range  RangeID
	Reason string
}

func (e *NotAppendedError) Error() string {
	return fmt.Sprintf("range %d: not appended: %s", e.Range, e.Reason)
}

// AmbiguousError says that the outcome of a mutation is unknown. It is never retried.
type AmbiguousError struct {
	Range  RangeID
	Reason string
}

func (e *AmbiguousError) Error() string {
	return fmt.Sprintf("range %d: outcome unknown: %s", e.Range, e.Reason)
}

// UnavailableError says that a request could not be served now, and had no effect. The reason may be a
// missing session with the sequencer, a missing quorum, or a shutdown. The request may be sent again until
// the client's timeout.
type UnavailableError struct {
	Range  RangeID
	Reason string
}

func (e *UnavailableError) Error() string {
	return fmt.Sprintf("range %d: unavailable: %s", e.Range, e.Reason)
}

// AuthOldError says that a request was permitted by users and roles that may not count any more. It had no
// effect. The node that permitted it needs at least Version of them, and checks the request again.
type AuthOldError struct{ Version uint64 }

func (e *AuthOldError) Error() string {
	return fmt.Sprintf("authorized before auth version %d: permissions must be checked again", e.Version)
}

// Retryable reports whether err proves that the request had no effect. The request may then be sent again, to
// this node or another.
func Retryable(err error) bool {
	var (
		notLeader   *NotLeaderError
		wrongRange  *WrongRangeError
		notAppended *NotAppendedError
		unavailable *UnavailableError
		authOld     *AuthOldError
	)
	return errors.As(err, &notLeader) || errors.As(err, &wrongRange) || errors.As(err, &notAppended) ||
		errors.As(err, &unavailable) || errors.As(err, &authOld)
}
