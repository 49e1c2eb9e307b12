// Package retry computes the delays between the attempts of an operation. It reads no clock and does not sleep, so
// callers can wait with timers, clock.Sleep or virtual time.
package retry

import (
	"math/rand/v2"
	"time"
)

// Backoff is a delay that starts at Min and doubles up to Max.
type Backoff struct {
	Min, Max time.Duration
	// Jitter, if set, randomizes each delay after Max is applied, so that callers do not retry in step.
	Jitter func(time.Duration) time.Duration
}

// Delay returns the delay after a failed attempt. Attempts count from 0.
func (b Backoff) Delay(attempt int) time.Duration {
	if attempt = max(attempt, 0); b.Min > b.Max>>attempt { // Min<<attempt may overflow
		return b.jittered(b.Max)
	}
	return b.jittered(b.Min << attempt)
}

// Next returns the delay that follows last, for callers that do not count attempts. Next(0) is the first delay.
func (b Backoff) Next(last time.Duration) time.Duration {
	return b.jittered(min(max(2*last, b.Min), b.Max))
}

func (b Backoff) jittered(d time.Duration) time.Duration {
	if b.Jitter == nil || d <= 0 {
		return d
	}
	return b.Jitter(d)
}

// Shorten is a jitter that returns between half of d and d.
func Shorten(d time.Duration) time.Duration { return d/2 + rand.N(d/2+1) }

// Spread is a jitter that returns between half of d and one and a half times d.
func Spread(d time.Duration) time.Duration { return d/2 + rand.N(d) }

// Lengthen is a jitter that adds up to a fifth to d.
func Lengthen(d time.Duration) time.Duration { return d + rand.N(d/5+1) }
