package adopt

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"time"

	"github.com/pontoon-kv/pontoon/internal/adopt/gate"
	"github.com/pontoon-kv/pontoon/internal/clock"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
)

// CutOptions say how to cut.
type CutOptions struct {
	// StopSource stops all writes to the source with its CORRUPT alarm. Otherwise the operator has stopped the writers,
	// and the cut fails if an adopted key changes within Quiet.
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
	// An interruption must not leave both sides closed.
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), 2*patience)
	defer cancel()
	if err != nil {
		if err := settle(ctx, uncut, o.Force, err); err != nil {
			return 0, err
		}
	}
	for _, s := range all {
		if err := s.open(ctx); err != nil {
			return 0, fmt.Errorf("the cut is committed, but failed to open the prefix: %w; repeat the command", err)
		}
	}
	return time.Since(stopped), nil
}

// approach does all that is possible while the sources still serve.
func approach(ctx context.Context, all []*session, o CutOptions) (err error) {
	for _, s := range all {
		if o.Force {
			err = s.rollBack(ctx, o.AllowPartial)
		} else {
			err = s.resume(ctx)
		}
		if err != nil {
			return err
		}
	}
	for _, s := range all {
		if err := s.compact(ctx, o.KeepHistory, func() error {
			if o.Force {
				return commitAll(ctx, all, nil)
			}
			return converge(ctx, all)
		}); err != nil {
			return err
		}
	}
	if o.Force {
		return nil
	}
	return synchronize(ctx, all)
}

// CompactionWait returns how long a cut would wait in order to keep the given history.
func (a *Adopter) CompactionWait(ctx context.Context, r *Record, keep time.Duration) (time.Duration, error) {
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

// compact compacts the destination to the base revision, once that is old enough. It calls meanwhile while it waits.
func (s *session) compact(ctx context.Context, keep time.Duration, meanwhile func() error) error {
	for told := false; ; told = true {
		left, err := s.adopter.CompactionWait(ctx, &s.rec, keep)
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

// converge steps until all copies are identical to their sources, at revisions that were read after the call.
func converge(ctx context.Context, all []*session) error {
	for {
		for _, s := range all {
			if err := s.step(ctx); err != nil {
				return err
			}
		}
		if !slices.ContainsFunc(all, func(s *session) bool { return !s.identical() }) {
			return nil
		}
	}
}

// synchronize is converge for both keys and leases.
func synchronize(ctx context.Context, all []*session) error {
	if err := converge(ctx, all); err != nil {
		return err
	}
	for _, s := range all {
		if err := s.syncLeases(ctx); err != nil {
			return err
		}
	}
	return converge(ctx, all)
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
	return commitAll(ctx, all, nil)
}

func drain(ctx context.Context, all []*session, o CutOptions) (err error) {
	ctx, cancel := context.WithTimeout(ctx, o.MaxPause+o.Quiet)
	defer cancel()
	for _, s := range all {
		if s.changes = 0; o.StopSource && s.rec.From.Snapshot == "" && err == nil {
			err = s.stopSource(ctx)
		}
	}
	for left := o.Quiet; left > 0 && err == nil; left -= heartbeat {
		clock.Sleep(ctx, min(left, heartbeat))
		err = commitAll(ctx, all, nil) // a waiting adopter takes over from a silent owner
	}
	if err == nil {
		err = synchronize(ctx, all)
	}
	if err != nil && errors.Is(ctx.Err(), context.DeadlineExceeded) {
		return fmt.Errorf("failed to finish within --max-pause: %w", err)
	}
	if i := slices.IndexFunc(all, func(s *session) bool { return s.changes > 0 }); i >= 0 && !o.StopSource {
		return fmt.Errorf("the source of %s is still changing: stop its writers, or try again if a lease expired", all[i].rec.Name)
	}
	return err
}

// stopSource raises an alarm for a member that does not exist. Each cut has its own, so that clearing it, however late,
// affects neither a later cut nor a real alarm.
func (s *session) stopSource(ctx context.Context) error {
	s.rec.Alarm = rand.Uint64() | 1
	if err := s.commit(ctx); err != nil {
		return err
	}
	if _, err := s.alarm(ctx, pb.AlarmRequest_ACTIVATE); err != nil {
		if s.alarmInFlight = transient(err); s.alarmInFlight {
			return fmt.Errorf("the alarm may still be raised; if the source rejects writes, run etcdctl alarm disarm there: %w", err)
		}
		return fmt.Errorf("failed to raise the alarm, which needs etcd and its root role (otherwise use --writers-stopped): %w", err)
	}
	key, _ := s.src.bounds(gate.Span{})
	if _, err := s.src.Txn(ctx, probe(key, nil)); !errors.Is(err, rpctypes.ErrGRPCCorrupt) {
		return cmp.Or(err, errors.New("the source accepts writes despite its alarm: stop its writers, and use --writers-stopped"))
	}
	return nil
}

func (s *session) alarm(ctx context.Context, action pb.AlarmRequest_AlarmAction) (*pb.AlarmResponse, error) {
	return pb.NewMaintenanceClient(s.src.conn).Alarm(ctx, &pb.AlarmRequest{Action: action, MemberID: s.rec.Alarm, Alarm: pb.AlarmType_CORRUPT})
}

// reopenSource clears the recorded alarm, whose cut must be unable to commit.
func (s *session) reopenSource(ctx context.Context) error {
	if s.rec.Alarm == 0 {
		return nil
	}
	if err := s.connect(ctx); err != nil {
		return err
	}
	// A source that has refused to raise the alarm also refuses to clear it.
	resp, err := s.alarm(ctx, pb.AlarmRequest_GET)
	if slices.ContainsFunc(resp.GetAlarms(), func(a *pb.AlarmMember) bool { return a.MemberID == s.rec.Alarm }) {
		_, err = s.alarm(ctx, pb.AlarmRequest_DEACTIVATE)
	}
	return err
}

// settle finds out whether a cut has committed despite an error, and replaces the sessions if so. Otherwise it reopens the
// sources, and returns the error.
func settle(ctx context.Context, all []*session, forced bool, cause error) error {
	for _, s := range all {
		if !forced && s.rec.Phase != Opening { // no commit was sent, so the source need not wait for the destination
			_ = s.reopenSource(ctx) // it is tried again below
		}
	}
	var unsettled error
	committed := true
	for _, s := range all {
		s.close()
		next, err := s.adopter.takeOver(ctx, s.rec.Name)
		if err == nil && next.rec.Phase.IsCut() {
			*s = *next
			continue
		}
		if committed = false; err == nil && !forced {
			if err = s.reopenSource(ctx); err == nil && next.rec.Alarm == s.rec.Alarm && !s.alarmInFlight {
				next.rec.Alarm = 0
			}
		}
		if err == nil {
			next.rec.Yielded = true
			_ = next.commit(ctx) // it only saves a waiting adopter some time
		}
		unsettled = cmp.Or(unsettled, err)
	}
	switch {
	case committed:
		return nil
	case unsettled != nil:
		return fmt.Errorf("%w; both sides may reject writes until you repeat the command, because the cleanup failed too: %v", cause, unsettled)
	}
	return fmt.Errorf("nothing was cut: %w", cause)
}

// open completes a committed cut. The leases come first, because a client that saw a held TTL would not renew in time.
func (s *session) open(ctx context.Context) error {
	if err := s.releaseLeases(ctx, s.leases.ids()); err != nil {
		return err
	}
	if err := s.adopter.set(ctx, gate.ClosedSetting+s.rec.Name, nil); err != nil {
		return err
	}
	s.rec.Phase = Done
	return s.commit(ctx, deleteOp(s.leases.bounds(gate.Span{})))
}

// rollBack returns a partial copy to its last whole revision, by copying from the destination's own history.
func (s *session) rollBack(ctx context.Context, allowPartial bool) error {
	if err := s.rec.CheckForce(allowPartial); err != nil {
		return err
	}
	if err := s.finishRevoking(ctx); err != nil || !s.rec.Partial() {
		return err
	}
	if allowPartial {
		s.rec.Whole = Point{}
		return nil
	}
	whole := s.rec.Whole
	past := s.adopter.destination(s.rec.As)
	past.revision, s.src = whole.Destination, past
	s.events.reset(whole.Source)
	err := s.beginCopy(ctx, "a forced cut has rolled back a partly applied revision")
	if err == nil {
		err = past.scan(ctx, s.spans, func(p *page) error { return s.copy(ctx, p) })
	}
	for err == nil && s.rec.Phase == Copying {
		err = s.copy(ctx, nil)
	}
	if compacted(err) {
		return fmt.Errorf("the copy of %s mixes revisions %d to %d, and its history is compacted: %s",
			s.rec.Name, whole.Source, s.rec.Ahead, partialRemedy)
	}
	return err
}
