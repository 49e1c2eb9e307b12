// Package transport sends messages between nodes. Raft messages get no answer. Calls have one request and one
// answer. The package knows frames and queues, but not the contents of messages.
package transport

import (
	"context"
	"errors"

	"github.com/pontoon-kv/pontoon/internal/flow/pace"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
)

// Method is the number of a kind of call between nodes.
type Method uint32

// These are the calls between nodes, each with the package that handles it.
const (
	MethodRange       Method = iota + 1 // rangegroup: pontoonpb.RangeCall
	MethodConfirm                       // rangegroup: pontoonpb.ConfirmCall
	MethodExchange                      // placement: sequencer exchange
	MethodPlacement                     // placement: proposals and reads of the cluster's catalog
	MethodSnapshot                      // multiraft: a chunk of a range snapshot
	MethodNode                          // node: status for operators and etcd's Maintenance.Status
	MethodResolve                       // rangegroup: resolved revisions for feeds and serializable reads
	MethodTxn                           // txn: prepare, commit, resolve, query
	MethodFeed                          // watch: feeds
	MethodGossip                        // gossip: a packet, answered with nothing
	MethodGossipSync                    // gossip: two nodes exchange everything that they know
	MethodProve                         // multiraft: the term that a replica has promised
	MethodBackup                        // cmd/pontoon/node: pontoonpb.BackupWrite
	MethodAuthNotice                    // placement: users and roles, the term or the floor have changed
	MethodPing                          // transport: measures the round trip; no content
	MethodRelay                         // mesh: pontoonpb.Relayed
	MethodRelayBulk                     // mesh: the same for snapshots, feeds and backups
	MethodRecovery                      // recovery: one step of the recovery of ranges that lost quorum
	MethodForward                       // router: pontoonpb.RangeCall with a whole request to coordinate
	MethodGets                          // router: pontoonpb.GetsCall
	MethodGoAway                        // goaway: the incarnation of a node that is stopping
	MethodTokenClock                    // tokenclock: the time by which auth tokens expire, in both directions
	MethodWriteLimits                   // throttle: the rates at which a node accepts writes
	MethodSteps                         // multicall: pontoonpb.MultiCall with calls of MethodRange
	MethodGreet                         // identity: pontoonpb.Greeting, in both directions
	MethodFence                         // adoptions: read the closed prefixes again, and reject the removed nodes
	MethodDialBack                      // node: dial the caller at a new peer URL, and say which process listens there
	MethodAuditFiles                    // audit: pontoonpb.AuditFilesRequest
)

// These are the errors of Call. Errors that the callee returned are typed errors of ids or gRPC status errors
// instead.
var (
	// ErrNotSent means that the call never reached a stream, because there was no connection, the queue was
	// full, or the transport was closed. It may be sent again.
	ErrNotSent = errors.New("call was not sent")
	// ErrLost means that the stream broke after the call was passed to it and before the answer came. The
	// outcome is unknown.
	ErrLost = errors.New("connection lost before the response arrived")
	// ErrTooLarge means that the payload is larger than MaxPayload. The call was not sent, and another try
	// would fail too.
	ErrTooLarge = errors.New("message is too large to send")
)

// MaxPayload is the greatest length, in bytes, of a Raft message and of the payload of a call or an answer.
// If an answer is longer, the caller gets the gRPC status ResourceExhausted. A longer Raft message is dropped
// and logged.
const MaxPayload = 15 << 20

// Handler serves one method. It runs on the goroutine that reads the stream, so it must not block. Work that
// may wait needs a goroutine or queue of its own. It calls reply exactly once, from any goroutine. The
// handler owns the payload. The transport owns the reply's payload after the call of reply.
type Handler func(from ids.NodeID, payload []byte, reply func(payload []byte, err error))

// RaftHandler handles the Raft messages of one frame. It must not block.
type RaftHandler func(from ids.NodeID, msgs []*pontoonpb.RaftMessage)

// Transport has a node's connections to all others. Its queues are bounded. If a Raft queue is full, messages
// are dropped, because Raft repeats them. If a call queue is full, the call fails with ErrNotSent. Handlers
// are set before Start.
type Transport interface {
	// SendRaft queues messages for a node. It drops them if the node is not connected or its queue is full.
	// It never blocks. It reports whether all messages were queued. The messages must not be changed
	// afterwards.
	SendRaft(to ids.NodeID, msgs []*pontoonpb.RaftMessage) bool
	// Go sends a call at most once. done is called exactly once, from a goroutine of the transport. It must
	// not block. Calls to one node with one method are delivered in the order of the calls of Go,
	// unless the route to the node changes in between: see package mesh.
	//
	// If the context ends, the call fails with the context's error, and its outcome is unknown. The payload
	// must not be changed afterwards. done owns the payload of the answer.
	Go(ctx context.Context, to ids.NodeID, m Method, payload []byte, done func(payload []byte, err error))
	// Handle and HandleRaft set the handlers, before Start. A node cannot send messages to itself.
	Handle(m Method, h Handler)
	HandleRaft(h RaftHandler)
	// OnIncarnation registers a function that is called when a peer connects with a new incarnation, that is,
	// after each start of its process. It is called before any message of that process is delivered, and must
	// not block. Call OnIncarnation before Start.
	OnIncarnation(f func(n ids.NodeID, incarnation uint64))
	// OnDown registers a function that is called when a peer goes down. It must not block. Call OnDown before Start.
	OnDown(f func(n ids.NodeID))
	// Alive reports whether the node has sent anything within the liveness timeout, which is an election
	// timeout. The first call for a node makes the transport keep a connection to it.
	Alive(n ids.NodeID) bool
	// Pace returns the meter by which the node sizes its batches, or nil if it has none.
	Pace() *pace.Meter
}

// Handshake lets a node examine the process at the other end of a new connection, before anything is delivered over
// it and before it replaces an older connection. Both sides check, also if one of them rejects the other. The methods
// do not block, and call only Alive on the transport.
type Handshake interface {
	// Greeting returns what this node says about itself to a peer.
	Greeting(to ids.NodeID) []byte
	// Check returns an error if the connection must be closed. greeting is empty if the peer sent none. dialed is
	// set on the side that opened the connection.
	Check(from ids.NodeID, greeting []byte, dialed bool) error
	// CheckDialed replaces Check on the side that opened the connection, if the transport has addresses. After an
	// error, the transport tries the next address.
	CheckDialed(from ids.NodeID, greeting []byte, address string) error
}

// Call is Go for callers that wait for the answer.
func Call(ctx context.Context, t Transport, to ids.NodeID, m Method, payload []byte) ([]byte, error) {
	type answer struct {
		payload []byte
		err     error
	}
	ch := make(chan answer, 1)
	t.Go(ctx, to, m, payload, func(p []byte, err error) { ch <- answer{p, err} })
	a := <-ch
	return a.payload, a.err
}
