package grpcserver

import (
	"context"

	"google.golang.org/protobuf/proto"
)

// Quick is the fast path of a unary method: it serves calls without a goroutine for each. The connection's reader
// starts a call, and any goroutine may respond.
type Quick struct {
	// New returns an empty request.
	New func() proto.Message
	// Begin starts a call and returns true if it can do so without blocking. If it returns false, it has had no
	// effect, and the method's handler is called. It runs on the connection's reader, so it must be brief.
	Begin func(c Waiting, req proto.Message) bool
}

// Waiting is a fast-path call that has no response yet. It is also the call's context.
type Waiting interface {
	context.Context
	// Answer sends the response. It must be called exactly once, from any goroutine, and does not block.
	Answer(resp any, err error)
	// Run runs f, which may block, on one of the server's goroutines.
	Run(f func())
	// Notify arranges for e.Ended to be called on another goroutine if the call is canceled or times out before its
	// response. Answer must still be called.
	Notify(e Ender)
	// AddValues adds values to the context that the call's handler will get. Only Begin may call it, before it returns
	// false. add must derive its result from its argument.
	AddValues(add func(context.Context) context.Context)
}

// Ender is notified when a call is canceled or times out.
type Ender interface{ Ended() }

// tryFastPath tries to start the call on the connection's reader. It returns false if the call needs a handler.
func (s *call) tryFastPath(q *Quick) bool {
	if !s.message.whole() {
		return false
	}
	req := q.New()
	if s.decode(s.message, req) != nil {
		return false // the handler gets the same error
	}
	s.message.free()
	s.conn.srv.wg.Add(1) // Answer calls Done
	if q.Begin(s, req) {
		return true
	}
	s.conn.srv.wg.Done()
	s.early = req
	return false
}

// Answer implements Waiting.
func (s *call) Answer(resp any, err error) {
	s.conn.returned(s)
	s.conn.answer(s, resp, err)
	s.conn.flushLater()
	s.conn.srv.wg.Done()
}

// Run implements Waiting.
func (s *call) Run(f func()) { s.conn.srv.run(f) }
