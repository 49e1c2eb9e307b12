package budget

import (
	"context"
	"sync/atomic"
)

// Handoff connects the handler of a watch stream with its transport, across the interceptors between them.
type Handoff struct {
	// The transport sets these before the handler starts. Copies is how many copies of large values it makes: 0 if it
	// encodes them with package kvwire. Conn identifies the client's connection. Ping returns a channel that is closed once
	// the client has shown that it is running. It is nil if the transport cannot ask.
	Copies int
	Conn   any
	Ping   func() <-chan struct{}

	// The handler sets these for its next message. If Memory pays for the message, Send must not return before the
	// transport has freed it. More says that another message follows at once, so the transport need not flush.
	Memory *Response
	More   bool

	// Owes reports whether a client might skip a replay if the stream ended now. It is nil until the handler has started.
	Owes atomic.Pointer[func() bool]
}

type handoffKey struct{}

// WithHandoff returns the context for the handler of a stream.
func WithHandoff(ctx context.Context, h *Handoff) context.Context {
	return context.WithValue(ctx, handoffKey{}, h)
}

// HandoffOf returns the Handoff of a stream. A stream within the process has no transport, and gets an unused one.
func HandoffOf(ctx context.Context) *Handoff {
	if h, ok := ctx.Value(handoffKey{}).(*Handoff); ok {
		return h
	}
	return &Handoff{}
}
