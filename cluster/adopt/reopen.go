package adopt

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/pontoon-kv/pontoon/internal/tenancy/gate"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
)

// If a source is reopened after its clients have moved, both sides accept writes. So every command goes through
// tryReopen, which has this rule:
//
//	the destination answers      reopen, unless the answer has an objection
//	it does not                  only the cut that made the stop may reopen, if it has not stalled, until reopenGrace
//	                             after its deadline
//
// The source cannot check that rule, and a process can stall at any time. So each attempt has an answer of its own, and is
// canceled when that expires. A forced cut waits for both limits. Only a request that the network has delayed can
// arrive later, which checkReopened reports.

const (
	// reopenGrace lets a cut that fails on time undo its stop, so that an outage of the destination does not become one
	// of the source.
	reopenGrace = 5 * time.Second
	// stallTolerance is how long after its deadline a cut may notice that it has failed. If it is later, it has stalled, and
	// the operator may have given up on it and forced the cut.
	stallTolerance = time.Second
	// answerLifetime is how long after a question its answer may be acted on.
	answerLifetime = 5 * time.Second
	// answerWait is how much of reopenGrace a failed cut waits for an answer.
	answerWait = time.Second
)

var (
	errMoved         = errors.New("its clients may have moved since the source was stopped")
	errEnded         = errors.New("was cut, aborted or forgotten by another command")
	errNoAnswer      = errors.New("failed to check that the source's clients have not moved")
	errAnswerExpired = status.Error(codes.DeadlineExceeded, "the destination's answer expired before the source was reopened")
)

// isObjection reports whether the destination's answer has kept a source stopped.
func isObjection(err error) bool {
	return errors.Is(err, errMoved) || errors.Is(err, errEnded) || errors.Is(err, errExposed)
}

// answer is what the destination says about its adoptions.
type answer struct {
	records []Record
	listed  bool            // records is valid, even if err is set
	exposed map[string]bool // by name; see Adopter.exposed
	err     error           // why the answer is incomplete
	expires deadline
}

func (a *Adopter) askDestination(ctx context.Context) answer {
	ans := answer{expires: a.deadlineIn(answerLifetime)}
	records, err := a.List(ctx)
	if err != nil {
		ans.err = err
		return ans
	}
	ans.records = records
	ans.listed = true
	settings, err := a.destination("").settings(ctx)
	if err != nil {
		ans.err = err
		return ans
	}
	if len(exposedNames(records, settings)) == 0 {
		return ans
	}
	// A cut or an abort may have opened its prefix between the two reads. It changes its record first.
	if records, ans.err = a.List(ctx); ans.err == nil {
		ans.records = records
	}
	ans.exposed = exposedNames(ans.records, settings)
	return ans
}

// objection returns why the session's source must stay stopped, or nil.
func (s *session) objection(ans answer) error {
	if !ans.listed {
		return nil
	}
	i := slices.IndexFunc(ans.records, func(r Record) bool { return r.Name == s.rec.Name && r.created == s.rec.created })
	if i < 0 { // it may have been forgotten because its prefix is in use
		return s.endedError()
	}
	own := &ans.records[i]
	switch {
	case own.Forced, own.Phase.IsCut() && own.Alarm == s.rec.Alarm: // any other cut does not rely on this stop
		return s.endedError()
	case own.StoppedFor != "":
		return fmt.Errorf("the adoption %s was forgotten, and %w; %s", own.StoppedFor, errMoved, s.rec.reopenAdviceFor(own.StoppedFor))
	case ans.exposed[own.Name]:
		return own.exposedError()
	}
	for _, other := range ans.records {
		if s.rec.staysStoppedFor(&other) {
			return fmt.Errorf("the cut of %s was forced, and %w; %s", other.Name, errMoved, s.rec.reopenAdviceFor(other.Name))
		}
		if ans.exposed[other.Name] && s.rec.staysStoppedForExposed(&other) {
			return fmt.Errorf("%w; %s", other.exposedPrefixError(), s.rec.reopenAdviceFor(other.Name))
		}
	}
	return nil
}

// stopCovers reports whether the record's stop also rejects the writes of another adoption's clients. An alarm stops all
// of an etcd, and a fence only its own keys.
func (r *Record) stopCovers(other *Record) bool {
	if r.ClusterID != other.ClusterID {
		return false
	}
	if !r.Fenced {
		return true
	}
	theirs := other.spansUnder(other.Prefix)
	return slices.ContainsFunc(r.spansUnder(r.Prefix), func(s gate.Span) bool { return slices.ContainsFunc(theirs, s.Overlaps) })
}

// staysStoppedFor reports whether the forced cut of another adoption relies on the record's stop, having none of its own.
func (r *Record) staysStoppedFor(other *Record) bool {
	return other.ForcedAt > r.StoppedAt && r.stopCovers(other)
}

// staysStoppedForExposed is staysStoppedFor for an adoption whose prefix accepts writes without a cut.
func (r *Record) staysStoppedForExposed(other *Record) bool {
	return !slices.Contains(r.ExposedBefore, other.created) && r.stopCovers(other)
}

func (s *session) endedError() error {
	return fmt.Errorf("the adoption %s %w; %s", s.rec.Name, errEnded, s.rec.reopenAdvice())
}

// reopenAdviceFor is reopenAdvice for a stop that another adoption relies on.
func (r *Record) reopenAdviceFor(other string) string {
	return fmt.Sprintf("once no client of %s uses the source, reopen it by running %s there", other, r.ReopenCommand())
}

func (r *Record) reopenAdvice() string {
	return fmt.Sprintf("unless its clients have moved, reopen the source by running %s there", r.ReopenCommand())
}

// tryReopen makes one attempt to undo the recorded stop, whose cut must be unable to commit.
func (s *session) tryReopen(ctx context.Context, ans answer) error {
	if err := s.objection(ans); err != nil {
		s.reopenBy = deadline{} // silence does not withdraw an objection
		return err
	}
	limit := ans.expires
	if ans.err != nil {
		if s.reopenBy.passed() {
			return fmt.Errorf("%w: %w", errNoAnswer, ans.err)
		}
		if s.reopenBy.left() < limit.left() {
			limit = s.reopenBy
		}
	}
	if limit.passed() {
		return errAnswerExpired
	}
	ctx, stop := limit.bound(ctx)
	defer stop()
	if err := s.clearStop(ctx); err != nil {
		return err
	}
	s.reopened = true
	return nil
}

// checkReopened warns of each reopened source, unless an answer from after the reopening has no objection.
func checkReopened(ctx context.Context, all ...*session) {
	reopened := slices.DeleteFunc(slices.Clone(all), func(s *session) bool { return !s.reopened || s.warned })
	if len(reopened) == 0 {
		return
	}
	ctx, cancel := context.WithTimeout(ctx, answerLifetime)
	defer cancel()
	ans := reopened[0].adopter.askDestination(ctx)
	for _, s := range reopened {
		if ans.err != nil || s.objection(ans) != nil {
			s.warnOfReopenedSource()
		}
	}
}

// reopenSource undoes the recorded stop, if any. It must follow a takeover that has found the adoption uncut.
func (s *session) reopenSource(ctx context.Context) error {
	if s.rec.Alarm == 0 {
		return nil
	}
	if s.src == nil {
		if err := s.connect(ctx); err != nil {
			return err
		}
	}
	err := persist(ctx, func() error { return s.tryReopen(ctx, s.adopter.askDestination(ctx)) })
	if err == nil {
		checkReopened(ctx, s)
		return nil
	}
	if !s.stopIsGone(ctx) {
		return err
	}
	// The operator has reopened it, a request has succeeded after all, or the source has refused both to stop and to reopen.
	if isObjection(err) {
		s.warnOfReopenedSource()
	}
	return nil
}

// reopenEarly undoes the stops of a failed cut that has not sent its commit, and so needs no takeover. The sources share
// each answer and are reopened concurrently, so that no wait uses up the grace period of another.
func reopenEarly(ctx context.Context, all []*session) {
	for _, s := range all {
		if overdue := reopenGrace - s.reopenBy.left(); overdue > stallTolerance {
			s.reopenBy = deadline{}
		}
	}
	stopped := slices.DeleteFunc(slices.Clone(all), func(s *session) bool { return !s.stoppedSource || s.rec.Phase == Opening })
	if len(stopped) == 0 {
		return
	}
	adopter := stopped[0].adopter
	pending := stopped
	_ = persist(ctx, func() error { // settle tries again
		brief, cancel := context.WithTimeout(ctx, answerWait)
		defer cancel()
		ans := adopter.askDestination(brief)
		errs, _ := concurrently(ctx, pending, len(pending), func(ctx context.Context, s *session) (error, error) {
			return s.tryReopen(ctx, ans), nil
		})
		var again []*session
		var retried error
		for i, s := range pending {
			switch err := errs[i]; {
			case errors.Is(err, errNoAnswer):
				adopter.Notice(fmt.Sprintf("%s: the source stays stopped until the destination responds; %s", s.rec.Name, s.rec.reopenAdvice()))
			case transient(err):
				again = append(again, s)
				retried = err
			}
		}
		pending = again
		return retried
	})
	checkReopened(ctx, stopped...)
}

func (s *session) warnOfReopenedSource() {
	if s.warned {
		return
	}
	s.warned = true
	s.adopter.Notice(s.rec.Name + ": warning: the source accepts writes again, but clients may have moved to the destination; " +
		"check pontoon adopt status, and make sure that they use only one side")
}

// preserveStops marks the stops that an adoption relies on, so that they outlast its record. It must follow CheckForget.
func (s *session) preserveStops(ctx context.Context) error {
	exposed := !s.rec.Phase.IsCut()
	if !s.rec.Forced && !exposed {
		return nil
	}
	all, err := s.adopter.List(ctx)
	if err != nil {
		return err
	}
	needsMark := func(r *Record) bool {
		if r.Name == s.rec.Name || r.Alarm == 0 || r.Phase.IsCut() {
			return false
		}
		if exposed {
			return r.staysStoppedForExposed(&s.rec)
		}
		return r.staysStoppedFor(&s.rec)
	}
	for _, r := range all {
		if !needsMark(&r) {
			continue
		}
		other, err := s.adopter.takeOver(ctx, r.Name)
		if err == nil && needsMark(&other.rec) {
			other.rec.StoppedFor = s.rec.Name
			other.rec.Yielded = true
			err = other.commit(ctx)
		}
		if err != nil && !errors.Is(err, ErrNotFound) {
			return fmt.Errorf("failed to record that the source of %s must stay stopped: %w", r.Name, err)
		}
	}
	return nil
}
