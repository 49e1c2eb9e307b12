package adopt

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"time"

	"github.com/pontoon-kv/pontoon/internal/observe/problem"
)

// behindAfter is how old a copy may get before that is a problem. It covers a takeover from a killed command.
const behindAfter = 2 * patience

// Lag returns the age of the copy, if it has been complete and follows a running source.
func (r *Record) Lag(now time.Time) (lag time.Duration, ok bool) {
	// A time in the future must not hide a standstill.
	return now.Sub(r.CaughtUp).Abs(), !r.CaughtUp.IsZero() && r.From.Snapshot == "" && !r.Phase.IsCut() && r.Phase != Aborting
}

// Trouble says why an adoption needs an operator, or returns "".
func (r *Record) Trouble(now time.Time) (text, remedy string) {
	lag, follows := r.Lag(now)
	idle := now.Sub(r.Updated).Abs() > behindAfter
	switch {
	case r.Phase == Opening && idle:
		return "the cut is incomplete", "repeat pontoon adopt cut " + r.Name
	case r.Phase == Aborting && idle:
		return "the abort is incomplete", "repeat pontoon adopt abort " + r.Name
	case r.Phase.IsCut() || r.Phase == Aborting || r.Phase == Following && r.From.Snapshot != "":
		return "", ""
	case strings.HasPrefix(r.Error, r.exposedText()): // start and abort would refuse
		return r.exposedText(), r.exposedRemedy()
	case r.Diverged != "":
		return r.stopReason()
	case follows && lag > behindAfter:
		text = fmt.Sprintf("the copy is %v behind its source", lag.Round(time.Second))
	case r.Error != "" || idle:
		text = "the copy makes no progress"
	default:
		return "", ""
	}
	if r.Error != "" {
		text += ": " + r.Error
	}
	remedy = "check that pontoon adopt start " + r.Name + " is running and reaches the source, or abort the adoption"
	if working := r.Error == "" && !idle; working && !r.Unordered {
		remedy += "; " + unorderedRemedy
	}
	return text, remedy
}

// storeError records why a session has ended. If that fails, the age of the copy still shows the problem.
func (s *session) storeError(ctx context.Context, err error) {
	if err != nil && ctx.Err() == nil && !errors.Is(err, errSuperseded) {
		ctx, cancel := context.WithTimeout(ctx, aliveInterval)
		defer cancel()
		s.rec = s.stored
		s.rec.Error = problem.Line(err.Error())
		_ = s.commit(ctx)
	}
}
