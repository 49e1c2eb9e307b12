package audit

import (
	"context"
	"sync/atomic"
	"time"

	"github.com/pontoon-kv/pontoon/internal/clock"
)

// A removed node is cut off from its peers at once, so the final copy of its files has to precede the removal. That copy
// seals the log: the node stops serving the calls that it would have to record.

const (
	// SealTime is how long a seal lasts. It covers the final copy and the removal, and expires in case that is cancelled.
	SealTime = 15 * time.Second
	// drainTimeout limits the wait for calls in flight, because one may wait for a lock indefinitely.
	drainTimeout = 2 * time.Second
	drainPoll    = 10 * time.Millisecond
)

type seal struct {
	until    atomic.Pointer[time.Time] // nil: the log was never sealed
	inFlight atomic.Int64              // calls between Enter and Leave
}

// Enter reports whether the node may serve a call that the log records. If so, Leave must follow the call's Record.
func (l *Log) Enter() bool {
	l.seal.inFlight.Add(1) // first, so that either this call sees the seal, or sealAndDrain sees the call
	if until := l.seal.until.Load(); until != nil && time.Now().Before(*until) {
		l.Leave()
		return false
	}
	return true
}

// Leave ends a call that Enter has admitted.
func (l *Log) Leave() { l.seal.inFlight.Add(-1) }

// sealAndDrain makes Enter refuse calls for SealTime, and waits for those in flight.
func (l *Log) sealAndDrain(ctx context.Context) {
	until := time.Now().Add(SealTime)
	l.seal.until.Store(&until)
	ctx, cancel := context.WithTimeout(ctx, drainTimeout)
	defer cancel()
	for l.seal.inFlight.Load() > 0 {
		if !clock.Sleep(ctx, drainPoll) {
			return
		}
	}
}
