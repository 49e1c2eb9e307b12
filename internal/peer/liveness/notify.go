package liveness

import (
	"context"
	"sync"

	"github.com/pontoon-kv/pontoon/proto/ids"
)

// Subscribers holds the callbacks that a transport calls when a peer goes down. The zero value is empty.
type Subscribers struct {
	mu        sync.Mutex
	callbacks []func(ids.NodeID) // guarded by mu; append-only
}

// Add registers a callback.
func (s *Subscribers) Add(f func(ids.NodeID)) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.callbacks = append(s.callbacks, f)
}

// Notify calls the callbacks in the order of their registration.
func (s *Subscribers) Notify(n ids.NodeID) {
	s.mu.Lock()
	callbacks := s.callbacks
	s.mu.Unlock()
	for _, f := range callbacks {
		f(n)
	}
}

type interruptibleKey struct{}

// Interruptible returns the context for a call whose caller recovers from a lost response, although other calls of its
// method are writes. The transport stops waiting for the response as soon as the peer is down.
func Interruptible(ctx context.Context) context.Context {
	return context.WithValue(ctx, interruptibleKey{}, true)
}

// IsInterruptible reports whether ctx derives from Interruptible.
func IsInterruptible(ctx context.Context) bool { return ctx.Value(interruptibleKey{}) != nil }
