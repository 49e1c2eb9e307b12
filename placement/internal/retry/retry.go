// Package retry remembers the rebalancing steps that have failed, so that they are retried with exponential backoff.
// A failed step is not free: a merge or a leader transfer makes the range's requests wait until it times out.
package retry

import (
	"fmt"
	"maps"
	"slices"
	"time"

	"github.com/pontoon-kv/pontoon/internal/retry"
	"github.com/pontoon-kv/pontoon/internal/text/humanize"
	"github.com/pontoon-kv/pontoon/proto/ids"
)

// forgetAfter is how long a failure is kept once its retry is due. A step that is not retried by then is no longer planned.
const forgetAfter = 10 * time.Minute

// Backoff spares the users of this package a second import of the same name.
type Backoff = retry.Backoff

// Step identifies the steps of a range that count as attempts at the same thing. So a failed merge delays neither a
// leader transfer nor the merge that an operator asks for.
type Step struct{ Scheduler, Kind string }

// Failure describes the consecutive failures of a step.
type Failure struct {
	Step
	Count int
	// Cause is the last error.
	Cause string
	// RetryAt is on the planner's clock.
	RetryAt time.Duration
}

func (f Failure) String() string {
	return fmt.Sprintf("%s failed %s: %s", f.Kind, humanize.Count(f.Count, "time"), f.Cause)
}

// Log has the failures of each range. Its slices are replaced and never modified, so a shallow clone is a snapshot.
type Log map[ids.RangeID][]Failure

// Failed records a failure.
func (l Log) Failed(id ids.RangeID, step Step, cause string, now time.Duration, b Backoff) {
	count := l.find(id, step).Count + 1
	failure := Failure{Step: step, Count: count, Cause: cause, RetryAt: now + b.Delay(count-1)}
	l[id] = append(l.without(id, step), failure)
}

// Succeeded forgets the failures of a step.
func (l Log) Succeeded(id ids.RangeID, step Step) {
	if rest := l.without(id, step); len(rest) > 0 {
		l[id] = rest
	} else {
		delete(l, id)
	}
}

// Keep postpones the expiry of a step's failures while its retry is in flight, which may take longer than forgetAfter.
func (l Log) Keep(id ids.RangeID, step Step, now time.Duration) {
	if f := l.find(id, step); f.Count > 0 && f.RetryAt < now {
		f.RetryAt = now
		l[id] = append(l.without(id, step), f)
	}
}

// Expire forgets the failures of steps that are no longer planned.
func (l Log) Expire(now time.Duration) {
	expired := func(f Failure) bool { return now-f.RetryAt >= forgetAfter }
	for id, failures := range l {
		if slices.ContainsFunc(failures, expired) {
			l[id] = slices.DeleteFunc(slices.Clone(failures), expired)
		}
	}
	maps.DeleteFunc(l, func(_ ids.RangeID, failures []Failure) bool { return len(failures) == 0 })
}

// Wait returns why a step must not be retried yet, or "" if it may.
func (l Log) Wait(id ids.RangeID, step Step, now time.Duration) string {
	f := l.find(id, step)
	if f.Count == 0 || now >= f.RetryAt {
		return ""
	}
	return fmt.Sprintf("waiting %s to retry: %v", humanize.Duration(max(f.RetryAt-now, time.Second)), f)
}

// find returns the zero Failure if the step has not failed.
func (l Log) find(id ids.RangeID, step Step) Failure {
	for _, f := range l[id] {
		if f.Step == step {
			return f
		}
	}
	return Failure{}
}

func (l Log) without(id ids.RangeID, step Step) []Failure {
	return slices.DeleteFunc(slices.Clone(l[id]), func(f Failure) bool { return f.Step == step })
}
