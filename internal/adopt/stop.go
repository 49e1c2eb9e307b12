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
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
)

// lostAfter is how long a source must fail to respond before a cut can be forced.
const lostAfter = 3 * time.Second

// stopSource raises an alarm for a member that does not exist, or fences the prefix of a Pontoon. Each cut has its own,
// so that clearing it, however late, affects neither a later cut nor a real alarm.
func (s *session) stopSource(ctx context.Context) error {
	s.rec.Alarm, s.stoppedSource = rand.Uint64()|1, true
	if err := s.commit(ctx); err != nil {
		return err
	}
	_, err := s.alarm(ctx, pb.AlarmRequest_ACTIVATE)
	if status.Code(err) == codes.Unimplemented {
		s.rec.Fenced = true
		if err := s.commit(ctx); err != nil {
			return err
		}
		err = s.src.set(ctx, s.rec.fence(), encode(gate.Fence{Spans: s.rec.spansUnder(s.rec.Prefix)}))
	}
	switch s.alarmInFlight = transient(err); {
	case s.alarmInFlight:
		return fmt.Errorf("the source may still get stopped; if it rejects writes, run %s there: %w", s.rec.ReopenCommand(), err)
	case s.rec.Fenced && status.Code(err) == codes.FailedPrecondition: // the source names the remedy
		return fmt.Errorf("failed to stop the source: %w", err)
	case err != nil:
		return fmt.Errorf("failed to stop the source, which needs the root role of etcd or of a Pontoon newer than 0.4.0 "+
			"(otherwise use --writers-stopped): %w", err)
	}
	return s.checkStopped(ctx)
}

func (s *session) checkStopped(ctx context.Context) error {
	key, _ := s.src.bounds(s.spans[0])
	_, err := s.src.Txn(ctx, probe(key, deleteOp(key, nil))) // a full source would reject a put for lack of space
	if errors.Is(err, rpctypes.ErrGRPCCorrupt) || s.rec.Fenced && status.Code(err) == codes.FailedPrecondition {
		return nil
	}
	if err == nil {
		err = s.commit(ctx) // fails if another command has taken over, which also reopens the source
	}
	return cmp.Or(err, errors.New("the source accepts writes despite its alarm: stop its writers, and use --writers-stopped"))
}

func (r *Record) fence() string { return fmt.Sprintf("%s%s.%x", gate.FenceSetting, r.Name, r.Alarm) }

// ReopenCommand returns the command that makes a stopped source accept writes again.
func (r *Record) ReopenCommand() string {
	if r.Fenced {
		return gate.ReopenCommand(r.fence())
	}
	return "etcdctl alarm disarm"
}

func (s *session) alarm(ctx context.Context, action pb.AlarmRequest_AlarmAction) (*pb.AlarmResponse, error) {
	return pb.NewMaintenanceClient(s.src.conn).Alarm(ctx, &pb.AlarmRequest{Action: action, MemberID: s.rec.Alarm, Alarm: pb.AlarmType_CORRUPT})
}

// reopenSource clears the recorded alarm or fence, whose cut must be unable to commit. It fails if clients may have moved
// to the destination.
func (s *session) reopenSource(ctx context.Context) error {
	if s.rec.Alarm == 0 {
		return nil
	}
	stopped := []Record{s.rec}
	if !s.rec.Fenced && !s.stoppedSource { // an alarm stops all of an etcd, and its cut may have been killed before it raised the next
		all, err := s.adopter.List(ctx)
		if err != nil {
			return err
		}
		stopped = slices.DeleteFunc(all, func(r Record) bool { return r.ClusterID != s.rec.ClusterID })
	}
	for _, r := range stopped {
		if err := s.adopter.CheckClosed(ctx, &r); err != nil {
			return err
		}
	}
	return s.clearStop(ctx)
}

// reopenEarly undoes this session's stop before any commit was sent. The session has seen the prefix closed just before the
// stop, so an outage of the destination need not become one of the source.
func (s *session) reopenEarly(ctx context.Context) {
	check, cancel := context.WithTimeout(ctx, heartbeat)
	defer cancel()
	switch rec, err := s.adopter.Get(check, s.rec.Name); {
	case errors.Is(err, ErrNotFound): // it may have been forgotten because its prefix is in use
		s.adopter.Notice(fmt.Sprintf("%s: the source may still reject writes; unless its clients have moved, run %s there",
			s.rec.Name, s.rec.ReopenCommand()))
		return
	case err != nil:
	case rec.Phase.IsCut() && rec.Alarm == s.rec.Alarm: // a forced cut has taken over, and has no stop of its own
		return
	default:
		if exposed, _ := s.adopter.exposed(check, &rec); exposed {
			return
		}
	}
	_ = s.clearStop(ctx) // settle tries again
}

func (s *session) clearStop(ctx context.Context) error {
	if err := s.connect(ctx); err != nil {
		return err
	}
	if s.rec.Fenced {
		return s.src.set(ctx, s.rec.fence(), nil)
	}
	// A source that has refused to raise the alarm also refuses to clear it.
	resp, err := s.alarm(ctx, pb.AlarmRequest_GET)
	if slices.ContainsFunc(resp.GetAlarms(), func(a *pb.AlarmMember) bool { return a.MemberID == s.rec.Alarm }) {
		_, err = s.alarm(ctx, pb.AlarmRequest_DEACTIVATE)
	}
	return err
}

// CheckLost returns an error if a forced cut would open the prefix while the source still responds.
func (a *Adopter) CheckLost(ctx context.Context, r *Record) error {
	if exposed, err := a.exposed(ctx, r); err != nil || exposed || r.From.Snapshot != "" || r.Phase.IsCut() || r.Diverged == sourceTenantEnded {
		return err
	}
	var h *pb.ResponseHeader
	src, err := a.source(ctx, &r.Spec)
	if err == nil {
		attempt, cancel := context.WithTimeout(ctx, lostAfter)
		defer cancel()
		h, err = src.header(attempt, 0)
	} else { // its credentials may be lost with it
		a.Notice(fmt.Sprintf("%s: failed to check that the source is down: %v", r.Name, err))
	}
	rejected := slices.Contains([]codes.Code{codes.PermissionDenied, codes.Unauthenticated, codes.InvalidArgument}, codeOf(err))
	if rejected || h.GetClusterId() == r.ClusterID {
		return fmt.Errorf("the source of %s still responds, so both sides would accept writes: shut it down, or cut without --force", r.Name)
	}
	return ctx.Err()
}
