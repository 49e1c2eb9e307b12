package adopt

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/pontoon-kv/pontoon/internal/clock"
	"github.com/pontoon-kv/pontoon/internal/tenancy/gate"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/grpc/codes"
)

// CutOptions say how to cut.
type CutOptions struct {
	// StopSource stops an etcd with its CORRUPT alarm, and a Pontoon's prefix with a fence. Otherwise the operator has
	// stopped the writers, and the cut fails if an adopted key changes within Quiet.
	StopSource bool
	Quiet      time.Duration
	// Force opens the copy at its last whole revision, without the source. With AllowPartial, it opens it as it is.
	Force, AllowPartial bool
	// KeepHistory is how much history the destination's other clients need.
	KeepHistory time.Duration
	// MaxPause is how long the source may be stopped before the cut gives up.
	MaxPause time.Duration
}

// Cut hands the keys of all the adoptions over to the destination, or those of none. It returns how long neither side
// accepted writes. If it is interrupted, it can be repeated.
func (a *Adopter) Cut(ctx context.Context, names []string, o CutOptions) (pause time.Duration, err error) {
	var all, uncut []*session
	for _, name := range slices.Compact(slices.Sorted(slices.Values(names))) {
		s, err := a.takeOver(ctx, name)
		if err != nil {
			return 0, err
		}
		defer s.close()
		defer s.keepAlive(ctx)()
		if all = append(all, s); !s.rec.Phase.IsCut() {
			uncut = append(uncut, s)
		}
	}
	stopped := time.Now()
	if err = approach(ctx, uncut, o); o.StopSource {
		stopped = time.Now()
	}
	if err == nil && len(uncut) > 0 {
		err = decide(ctx, uncut, o)
	}
	if err != nil && errors.Is(ctx.Err(), context.Canceled) {
		err = errors.New("interrupted") // the request that happened to be canceled is not the cause
	}
	// An interruption must not leave both sides closed.
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), 2*patience)
	defer cancel()
	if err != nil {
		if err := settle(ctx, uncut, err); err != nil {
			return 0, err
		}
	}
	for _, s := range all {
		if err := s.open(ctx); err != nil {
			return 0, fmt.Errorf("the cut is committed, but failed to open the prefix: %w; repeat the command", err)
		}
		pause = s.opened.Sub(stopped)
	}
	return pause, nil
}

// approach does all that is possible while the sources still serve.
func approach(ctx context.Context, all []*session, o CutOptions) error {
	if o.Force {
		return approachByForce(ctx, all, o)
	}
	for _, s := range all { // resume reopens a source, which a refused cut must not do
		if err := s.checkClosed(ctx); err != nil {
			return err
		}
	}
	for _, s := range all {
		if err := s.resume(ctx); err != nil {
			return err
		}
	}
	if err := checkFaithful(ctx, all); err != nil {
		return err
	}
	follow := func() error { return converge(ctx, all, o.MaxPause) }
	if err := follow(); err != nil {
		return err
	}
	for _, s := range all {
		if err := s.rebase(ctx); err != nil {
			return err
		}
	}
	for _, s := range all {
		if err := s.compact(ctx, o.KeepHistory, follow); err != nil {
			return err
		}
	}
	if err := synchronize(ctx, all, o.MaxPause); err != nil {
		return err
	}
	if err := checkFaithful(ctx, all); err != nil || !o.StopSource {
		return err
	}
	noteExposed(ctx, all)
	return rehearse(ctx, all, o.MaxPause)
}

// checkFaithful returns an error if clients would find equal keys, but not their order or their leases.
func checkFaithful(ctx context.Context, all []*session) error {
	for _, s := range all {
		if err := cmp.Or(s.rec.CheckOrder(), s.checkLeaseOwners(ctx)); err != nil {
			return err
		}
	}
	return nil
}

// noteExposed finds the prefixes that accept writes before any source is stopped. Without an answer it finds none, which
// at worst keeps a source stopped.
func noteExposed(ctx context.Context, all []*session) {
	if len(all) == 0 {
		return
	}
	ans := all[0].adopter.askDestination(ctx)
	var exposed []int64
	for _, r := range ans.records {
		if ans.exposed[r.Name] {
			exposed = append(exposed, r.created)
		}
	}
	for _, s := range all {
		if s.rec.Alarm == 0 { // a stop that the cut continues keeps its own list
			s.rec.ExposedBefore = exposed
		}
	}
}

func approachByForce(ctx context.Context, all []*session, o CutOptions) error {
	for _, s := range all {
		exposed, err := s.adopter.exposed(ctx, &s.rec) // then its keys and leases belong to its clients
		if exposed {
			s.rec.Revoking = nil
		}
		if err == nil {
			err = s.rollBack(ctx, o.AllowPartial || exposed)
		}
		if err == nil && !exposed {
			err = s.rebase(ctx)
		}
		if err != nil {
			return err
		}
	}
	for _, s := range all {
		if err := s.compact(ctx, o.KeepHistory, func() error { return s.commit(ctx) }); err != nil {
			return err
		}
	}
	if err := outwaitBlindCuts(ctx, all...); err != nil {
		return err
	}
	for _, s := range all { // last, because a source may return during the wait
		if err := cmp.Or(s.adopter.CheckLost(ctx, &s.rec), s.checkTenants(ctx)); err != nil {
			return err
		}
	}
	return nil
}

// CompactionWait returns how long a cut would wait in order to keep the given history.
func (a *Adopter) CompactionWait(ctx context.Context, r *Record, keep time.Duration) (time.Duration, error) {
	left, err := a.historyWait(ctx, r, keep)
	if err != nil || left == 0 {
		return 0, err
	}
	if h, err := a.Hiding(ctx, r); codeOf(err) == codes.PermissionDenied { // adopt status needs only access to the records
		return left, nil
	} else if err != nil || !h.Compacts {
		return 0, err
	}
	return left, nil
}

// historyWait is CompactionWait for a cut that compacts.
func (a *Adopter) historyWait(ctx context.Context, r *Record, keep time.Duration) (time.Duration, error) {
	left := keep - max(time.Since(r.Raised), 0)
	if left <= 0 {
		return 0, nil
	}
	_, err := a.destination("").header(ctx, r.Base-1)
	if compacted(err) {
		return 0, nil
	}
	return left, err
}

// compact hides the history below the base revision from the copy's clients. Outside tenants, it has to compact the whole
// destination. It then waits until that revision is old enough, and calls meanwhile while it waits.
func (s *session) compact(ctx context.Context, keep time.Duration, meanwhile func() error) error {
	h, err := s.adopter.Hiding(ctx, &s.rec)
	if err == nil {
		err = s.checkTenants(ctx) // afterwards, so that h has no successor
	}
	switch {
	case err != nil:
		return err
	case !h.Compacts:
		return s.raiseStarts(ctx, h.Tenants)
	}
	for told := false; ; told = true {
		left, err := s.adopter.historyWait(ctx, &s.rec, keep)
		if err != nil {
			return err
		}
		if left <= 0 {
			if _, err := s.dst.Compact(ctx, &pb.CompactionRequest{Revision: s.rec.Base}); !compacted(err) {
				return err
			}
			return nil
		}
		if !told {
			s.adopter.Notice(fmt.Sprintf("%s: waiting %v before compacting the destination (--keep-history)", s.rec.Name, left.Round(time.Second)))
		}
		if err := meanwhile(); err != nil {
			return err
		}
		clock.Sleep(ctx, min(left, heartbeat))
	}
}

// decide stops the sources, applies the rest, and commits the cut.
func decide(ctx context.Context, all []*session, o CutOptions) error {
	if !o.Force {
		if err := drain(ctx, all, o); err != nil {
			return err
		}
	}
	for _, s := range all {
		if s.rec.Phase, s.rec.Forced = Opening, o.Force; o.Force {
			s.rec.Compared = Point{} // the copy may have changed since
		}
	}
	_, err := commitAll(ctx, all, nil)
	return err
}

func drain(ctx context.Context, all []*session, o CutOptions) (err error) {
	reopenBy := all[0].adopter.deadlineIn(o.MaxPause + o.Quiet + reopenGrace)
	ctx, cancel := context.WithTimeout(ctx, o.MaxPause+o.Quiet)
	defer cancel()
	err = checkBelowBase(all)
	for _, s := range all {
		if s.changes = 0; o.StopSource && s.rec.From.Snapshot == "" && err == nil {
			err = s.stopSource(ctx, reopenBy)
		}
	}
	if err == nil {
		clock.Sleep(ctx, o.Quiet)
		err = synchronize(ctx, all, o.MaxPause)
	}
	for _, s := range all {
		if s.rec.Alarm != 0 && err == nil { // somebody may have reopened it since
			err = s.checkStopped(ctx)
		}
	}
	for _, s := range all {
		if err == nil {
			err = s.checkTenants(ctx)
		}
	}
	if i := slices.IndexFunc(all, func(s *session) bool { return s.changes > 0 }); i >= 0 && !o.StopSource {
		return fmt.Errorf("the source of %s is still changing: stop its writers, or try again if a lease expired", all[i].rec.Name)
	}
	if err != nil && errors.Is(ctx.Err(), context.DeadlineExceeded) {
		return fmt.Errorf("failed to finish within --max-pause: %w", err)
	}
	return cmp.Or(err, checkBelowBase(all))
}

func checkBelowBase(all []*session) error {
	for _, s := range all {
		if !s.rec.Clone && s.rec.Highest+1 >= s.rec.Base {
			return fmt.Errorf("the source of %s has jumped to revision %d during the cut: repeat the command", s.rec.Name, s.rec.Highest)
		}
	}
	return nil
}

// settle finds out whether a cut has committed despite an error, and replaces the sessions if so. Otherwise it reopens the
// sources that this command has stopped, and returns the error.
func settle(ctx context.Context, all []*session, cause error) error {
	reopenEarly(ctx, all)
	var unsettled error
	var stopped, advice string
	committed := true
	for _, s := range all {
		s.close()
		next, err := s.adopter.takeOver(ctx, s.rec.Name)
		if err == nil && next.rec.Phase.IsCut() {
			if next.rec.Forced && s.reopened {
				s.warnOfReopenedSource()
			}
			*s = *next
			continue
		}
		committed = false
		if err == nil {
			err = s.yield(ctx, next)
			if next.rec.Alarm != 0 && !s.alarmInFlight {
				stopped += fmt.Sprintf(", and the source of %s may still reject writes", s.rec.Name)
			}
		}
		if isObjection(err) {
			advice += fmt.Sprintf("\n%s: the source was not reopened, because %v", s.rec.Name, err)
			continue
		}
		if err != nil && s.stoppedSource && !s.reopened {
			advice += fmt.Sprintf("\n%s: %s", s.rec.Name, s.reopenAdviceAfterFailure())
		}
		unsettled = cmp.Or(unsettled, err)
	}
	mayBeStopped := slices.ContainsFunc(all, func(s *session) bool { return !s.reopened || s.alarmInFlight || !s.stoppedSource })
	switch {
	case committed:
		return nil
	case errors.Is(unsettled, ErrNotFound): // repeating the command could cut a later adoption
		return fmt.Errorf("%w; %v. Find out which side accepts writes, and repeat the command only for other adoptions%s", cause, unsettled, advice)
	case unsettled != nil && !mayBeStopped:
		return fmt.Errorf("%w; the source accepts writes again, but the cleanup failed: %v; check pontoon adopt status before you repeat the command", cause, unsettled)
	case unsettled != nil:
		return fmt.Errorf("%w; both sides may reject writes until you repeat the command, because the cleanup failed too: %v%s", cause, unsettled, advice)
	}
	return fmt.Errorf("nothing was cut%s: %w%s", stopped, cause, advice)
}

// yield undoes the session's own stop, and leaves the adoption to a waiting adopter. next is the takeover that has found
// it uncut.
func (s *session) yield(ctx context.Context, next *session) (err error) {
	if s.stoppedSource {
		err = s.reopenSource(ctx)
		if err == nil && next.rec.Alarm == s.rec.Alarm && !s.alarmInFlight {
			next.rec.forgetStop()
		}
	}
	if err == nil || isObjection(err) {
		next.rec.Yielded = true
		_ = next.commit(ctx) // it only saves a waiting adopter some time
	}
	return err
}

func (s *session) reopenAdviceAfterFailure() string {
	if s.rec.Phase == Opening {
		return "the cut may have committed; if pontoon adopt status shows that it has not, and " + s.rec.reopenAdvice()
	}
	return s.rec.reopenAdvice()
}

// open completes a committed cut. The leases come first, because a client that saw a held TTL would not renew in time.
func (s *session) open(ctx context.Context) error {
	if s.rec.Forced && s.rec.Phase != Done {
		if err := s.outwaitAnswers(ctx); err != nil {
			return err
		}
	}
	if err := s.releaseLeases(ctx, s.leases.ids()); err != nil {
		return err
	}
	if err := s.openPrefix(ctx); err != nil {
		return err
	}
	s.rec.Phase, s.rec.Error, s.opened = Done, "", time.Now()
	return s.commit(ctx, deleteOp(s.leases.bounds(gate.Span{})))
}
