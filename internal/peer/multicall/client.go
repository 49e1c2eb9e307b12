// Package multicall sends several calls to one node as a single call. Each keeps its own result and is executed at
// most once.
//
// Usually one reply has all results. But a call that waits, for a lock or a quorum, must not hide the others' results.
// So the server may reply with those that it has, and the client then asks for the rest.
package multicall

import (
	"context"
	"errors"

	"github.com/pontoon-kv/pontoon/internal/threshold"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	"github.com/pontoon-kv/pontoon/proto/wire"
	"google.golang.org/protobuf/proto"
)

// messageBytesMax limits the calls or results in one message. A larger one travels alone.
var messageBytesMax = threshold.New("multicall.messageBytesMax", 4<<20, 200)

// Send makes one call. It calls done exactly once.
type Send func(ctx context.Context, to ids.NodeID, payload []byte, done func([]byte, error))

// Call is one of the calls to a node. Done is called exactly once, and must not block.
type Call struct {
	Payload []byte
	Done    func([]byte, error)
}

// Client is the calling side. It is safe for concurrent use.
type Client struct {
	Single Send // reaches a handler directly
	Multi  Send // reaches the Server that wraps it
}

// Go sends calls to a node. Their errors mean the same as those of Single.
func (c *Client) Go(ctx context.Context, to ids.NodeID, calls []Call) {
	for len(calls) > 0 {
		n := fitting(calls, func(c Call) []byte { return c.Payload })
		if n == 1 {
			c.Single(ctx, to, calls[0].Payload, calls[0].Done)
		} else {
			c.start(ctx, to, calls[:n])
		}
		calls = calls[n:]
	}
}

// fitting returns how many items go into the next message.
func fitting[T any](items []T, payload func(T) []byte) int {
	size := 0
	for i, item := range items {
		if size += len(payload(item)); i > 0 && size > messageBytesMax.Get() {
			return i
		}
	}
	return len(items)
}

func (c *Client) start(ctx context.Context, to ids.NodeID, calls []Call) {
	msg, waiting := &pontoonpb.MultiCall{}, make(waiters, len(calls))
	for i, call := range calls {
		msg.Calls, waiting[i] = append(msg.Calls, call.Payload), call.Done
	}
	c.send(ctx, to, msg, waiting, waiting.fail)
}

// send sends a message, and collects results until none is missing. It calls failed if that message gets no reply.
func (c *Client) send(ctx context.Context, to ids.NodeID, msg *pontoonpb.MultiCall, waiting waiters, failed func(error)) {
	payload, err := proto.Marshal(msg)
	if err != nil {
		failed(err)
		return
	}
	c.Multi(ctx, to, payload, func(b []byte, err error) {
		var reply pontoonpb.MultiReply
		if err != nil {
			failed(err)
			return
		}
		if err := proto.Unmarshal(b, &reply); err != nil {
			waiting.lose(err)
			return
		}
		for _, r := range reply.Results {
			waiting.finish(uint(r.Index), r.Reply, wire.ErrorFromProto(r.Error))
		}
		if reply.Resume == 0 {
			waiting.lose(errIncomplete)
			return
		}
		c.send(ctx, to, &pontoonpb.MultiCall{Resume: reply.Resume}, waiting, waiting.lose)
	})
}

var errIncomplete = errors.New("the reply is incomplete")

// waiters has the Done of each call, or nil once it was called.
type waiters []func([]byte, error)

func (w waiters) finish(i uint, reply []byte, err error) {
	if i < uint(len(w)) && w[i] != nil {
		w[i](reply, err)
		w[i] = nil
	}
}

func (w waiters) fail(err error) {
	for i := range uint(len(w)) {
		w.finish(i, nil, err)
	}
}

// lose fails calls that the server has started. The cause is not wrapped, because it may say that nothing was sent.
func (w waiters) lose(cause error) { w.fail(&ids.AmbiguousError{Reason: cause.Error()}) }
