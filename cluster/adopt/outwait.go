package adopt

import (
	"context"
	"fmt"
	"slices"
	"time"

	"github.com/pontoon-kv/pontoon/internal/clock"
)

// A cut that has stopped a source may only have stalled when the operator forces it, or another adoption of that source.
// By the rule in reopen.go it can still reopen the source for a limited time, which the forced cut waits for.

const (
	// clockSkewMax is how far the clock of a stalled cut may be behind that of a forced one.
	clockSkewMax = time.Minute
	// defaultReopenFor stands in for the ReopenFor of 0.8.0, which did not store it.
	defaultReopenFor = 10*time.Second + reopenGrace
)

// blindTimeLeft returns for how long the cut that made the record's stop may still undo it without an answer.
func (r *Record) blindTimeLeft() time.Duration {
	if r.ReopenFor == 0 {
		return min(defaultReopenFor, time.Until(r.Updated)+defaultReopenFor+clockSkewMax)
	}
	return min(r.ReopenFor, time.Until(r.ReopenBy)+clockSkewMax)
}

// stopsOf returns the records whose stops keep the session's clients out of its source, and may still be undone.
func (s *session) stopsOf(records []Record) []Record {
	return slices.DeleteFunc(slices.Clone(records), func(r Record) bool {
		final := r.Phase.IsCut() && !r.Forced
		return r.Alarm == 0 || final || !r.stopCovers(&s.rec)
	})
}

// outwaitBlindCuts waits until the sources can be reopened only with the destination's answer.
func outwaitBlindCuts(ctx context.Context, all ...*session) error {
	if len(all) == 0 {
		return nil
	}
	adopter := all[0].adopter
	records, err := adopter.List(ctx)
	if err != nil {
		return err
	}
	var wait time.Duration
	for _, s := range all {
		for _, r := range s.stopsOf(records) {
			if !slices.Contains(s.outwaited, r.Alarm) {
				s.outwaited = append(s.outwaited, r.Alarm)
				wait = max(wait, r.blindTimeLeft())
			}
		}
	}
	if wait > 0 {
		adopter.Notice(fmt.Sprintf("waiting %v, until an earlier cut can no longer reopen the source", wait.Round(time.Second)))
		clock.Sleep(ctx, wait)
	}
	return ctx.Err()
}

// outwaitAnswers follows the commit of a forced cut, from which on each answer has an objection. It waits for the earlier
// answers to expire, and for the stops that were made just before the commit.
func (s *session) outwaitAnswers(ctx context.Context) error {
	committed := time.Now()
	if err := outwaitBlindCuts(ctx, s); err != nil || len(s.outwaited) == 0 {
		return err
	}
	clock.Sleep(ctx, answerLifetime-time.Since(committed))
	return ctx.Err()
}
