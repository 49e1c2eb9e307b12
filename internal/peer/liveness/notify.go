package liveness

import (
	"context"
	"sync"

	"github.com/pontoon-kv/pontoon/proto/ids"
)

// Source is a transport that reports when a peer goes down. All of Pontoon's transports are, but the released
// transport interface does not require it of an embedding program's.
type Source interface{ OnDown(f func(ids.NodeID)) }

// Subscribe registers f with a transport that is a Source. f must not block.
func Subscribe(transport any, f func(ids.NodeID)) {
	if s, ok := transport.(Source); ok {
		s.OnDown(f)
	}
}

// Subscribers holds the callbacks of a Source. The zero value is empty.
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
