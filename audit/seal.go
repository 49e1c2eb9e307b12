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
	// SealTime is how long a seal lasts. It covers the final copy and the removal, and expires in case the removal fails.
	SealTime = 15 * time.Second
	// drainTimeout limits the wait for calls in flight, because one may wait for a lock indefinitely.
	drainTimeout = 2 * time.Second
	drainPoll    = 10 * time.Millisecond
)

type seal struct {
	until    atomic.Pointer[time.Time] // nil: the log is open
	inFlight atomic.Int64              // calls between Enter and Leave
}

// Enter reports whether the node may serve a call that the log records. If so, Leave must follow the call's Record.
func (l *Log) Enter() bool {
	l.seal.inFlight.Add(1) // first, so that either this call sees the seal, or sealAndDrain sees the call
	if isSealed(l.seal.until.Load()) {
		l.Leave()
		return false
	}
	return true
}

func isSealed(until *time.Time) bool { return until != nil && time.Now().Before(*until) }

// Unseal ends a seal if the node stays in the cluster, and reports whether the log is open. It calls stays only while the
// log is sealed. That must be a linearizable read, because an older state may precede the decommission.
func (l *Log) Unseal(stays func() bool) (open bool) {
	until := l.seal.until.Load()
	if !isSealed(until) {
		return true
	}
	return stays() && l.seal.until.CompareAndSwap(until, nil) // a newer seal belongs to a later decommission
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
