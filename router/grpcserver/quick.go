package grpcserver

import (
	"context"

	"google.golang.org/protobuf/proto"
)

// Quick serves calls of a unary method without a goroutine for each. The reader of the connection begins a
// call, and any goroutine answers it.
type Quick struct {
	// New makes an empty request.
	New func() proto.Message
	// Begin begins a call if that is possible without waiting, and returns true. If it returns false, it has
	// done nothing, and the method's handler is called. It may not keep the connection's reader for long.
	Begin func(c Waiting, req proto.Message) bool
}

// Waiting is a call that waits for its answer, and its context.
type Waiting interface {
	context.Context
	// Answer answers the call. It is called exactly once, by any goroutine, and does not block.
	Answer(resp any, err error)
	// Run has a goroutine of the server call f, which may block.
	Run(f func())
	// Notify has another goroutine call e.Ended if the call ends before its answer: the client has given it
	// up, or its time is over. The call has to be answered all the same.
	Notify(e Ender)
}

// AddValues adds values to the context that a call's handler will get. Only Begin may call it, before it returns
// false. add must derive its result from its argument.
func AddValues(c Waiting, add func(context.Context) context.Context) {
	if s, ok := c.(*call); ok {
		s.values = add(s.values)
	}
}

// Ender learns that a call has ended.
type Ender interface{ Ended() }

// quick has the method begin the call on this goroutine, which is the reader. It returns false if a handler
// is needed.
func (s *call) quick(q *Quick) bool {
	if !s.message.whole() {
		return false
	}
	req := q.New()
	if s.decode(s.message, req) != nil {
		return false // the handler gets the same error
	}
	s.message.free()
	s.conn.srv.wg.Add(1) // until the answer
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
