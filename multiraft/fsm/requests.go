package fsm

import (
	"cmp"
	"context"
	"encoding/binary"
	"fmt"
)

// Propose commits a command, and returns the result of the leader's Apply. The command is then durable on a quorum.
// After any error other than ErrOutcomeUnknown, it will never be applied.
func (n *Node) Propose(ctx context.Context, id GroupID, command []byte) (result any, err error) {
	if len(command) > MaxCommandBytes {
		return nil, fmt.Errorf("fsm: invalid command of %d bytes: expected at most %d", len(command), MaxCommandBytes)
	}
	framed := binary.AppendUvarint(make([]byte, 0, binary.MaxVarintLen32+len(command)), uint64(len(command)))
	return n.submit(ctx, id, &request{command: append(framed, command...)})
}

// ReadBarrier returns the leader's state machine once it has applied every command that was committed before the call.
// A read of it is then linearizable. Do not keep it for later reads, because it may be replaced.
func (n *Node) ReadBarrier(ctx context.Context, id GroupID) (StateMachine, error) {
	result, err := n.submit(ctx, id, &request{})
	read, _ := result.(readResult)
	return read.machine, err
}

type readResult struct{ machine StateMachine }

// A request is a command, a replica change, or else a read barrier.
type request struct {
	command []byte // with a length prefix
	plan    planner
	done    chan struct{} // closed once result and err are set
	result  any
	err     error
}

// pendingBytesMax bounds a group's unfinished requests, including those whose callers have given up.
const pendingBytesMax = 16 * MaxCommandBytes

func (q *request) bytes() int64 { return int64(len(q.command)) + 256 }
func (q *request) isRead() bool { return q.command == nil && q.plan == nil }

func (n *Node) submit(ctx context.Context, id GroupID, q *request) (any, error) {
	r, g, err := n.find(id)
	if err = cmp.Or(err, ctx.Err()); err != nil {
		return nil, err
	}
	if r.pendingBytes.Add(q.bytes()) > pendingBytesMax {
		r.pendingBytes.Add(-q.bytes())
		return nil, ErrBusy
	}
	q.done = make(chan struct{})
	r.mu.Lock()
	r.mu.queue = append(r.mu.queue, q)
	r.mu.Unlock()
	g.Schedule()
	select {
	case <-q.done:
		return q.result, q.err
	case <-ctx.Done():
	case <-r.ctx.Done():
	}
	if q.isRead() {
		return nil, cmp.Or(ctx.Err(), context.Cause(r.ctx))
	}
	// The replica's error is not wrapped, because callers take ErrClosed or ErrNoReplica as safe to retry.
	return nil, fmt.Errorf("%w: %w", ErrOutcomeUnknown, cmp.Or(ctx.Err(), fmt.Errorf("%v", context.Cause(r.ctx))))
}
