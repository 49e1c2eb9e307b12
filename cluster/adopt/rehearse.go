package adopt

import (
	"context"
	"errors"
	"fmt"
	"math"
	"slices"
	"time"
)

// slowRoundsMax is how many rounds without progress show that the copy cannot catch up.
const slowRoundsMax = 4

var errTooSlow = errors.New("the copy does not catch up fast enough")

func tooSlow(took time.Duration) error {
	return fmt.Errorf("%w: the last step would take %v; run the command closer to both clusters, reduce the source's writes, "+
		"or raise --max-pause to more than twice that; %s", errTooSlow, took.Round(time.Millisecond), unorderedRemedy)
}

// converge steps until all copies are identical to their sources, at revisions that were read after the call. It fails
// if their backlog takes longer than half of maxPause, and keeps growing.
func converge(ctx context.Context, all []*session, maxPause time.Duration) error {
	for before, growing := time.Duration(0), 0; ; {
		var backlog time.Duration
		for _, s := range all {
			if err := s.step(ctx); err != nil {
				return err
			}
			backlog += s.backlog
		}
		if !slices.ContainsFunc(all, func(s *session) bool { return !s.identical() }) {
			return nil
		}
		if backlog < maxPause/2 {
			growing = 0
		} else if backlog >= before {
			growing++
		}
		if before = backlog; growing == slowRoundsMax {
			return tooSlow(backlog)
		}
	}
}

// synchronize is converge for both keys and leases.
func synchronize(ctx context.Context, all []*session, maxPause time.Duration) error {
	for again := true; again; {
		if err := converge(ctx, all, maxPause); err != nil {
			return err
		}
		for _, s := range all {
			if err := s.syncLeases(ctx); err != nil {
				return err
			}
		}
		if err := converge(ctx, all, maxPause); err != nil {
			return err
		}
		again = slices.ContainsFunc(all, func(s *session) bool { return !s.leases.current })
	}
	return nil
}

// rehearse does the work of the pause while the sources still serve. It repeats it until it gets no faster, since each
// round leaves the next one a smaller backlog, and fails unless it then takes at most half of maxPause.
func rehearse(ctx context.Context, all []*session, maxPause time.Duration) error {
	began := time.Now()
	for _, s := range all {
		holds := s.leases.holds(s.leases.ids())
		for i := range holds {
			holds[i].TTL = holds[i].HeldTTL // takes the path of a release, without its effect
		}
		if err := s.release(ctx, holds, false); err != nil {
			return err
		}
	}
	release := time.Since(began)
	for best, slow := time.Duration(math.MaxInt64), 0; ; {
		began := time.Now()
		if err := synchronize(ctx, all, maxPause); err != nil {
			return err
		}
		switch took := release + time.Since(began); {
		case took < best-best/4:
			best = took
		case took <= maxPause/2:
			return nil
		default:
			if slow++; slow == slowRoundsMax {
				return tooSlow(took)
			}
		}
	}
}
