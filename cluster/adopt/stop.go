package adopt

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"time"

	"github.com/pontoon-kv/pontoon/internal/tenancy/gate"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
)

// lostAfter is how long a source must fail to respond before a cut can be forced.
const lostAfter = 3 * time.Second

// stopSource raises an alarm for a member that does not exist, or fences the prefix of a Pontoon. Each cut has its own,
// so that clearing it, however late, affects neither a later cut nor a real alarm. The exception is a stop that
// another adoption relies on: no command clears that, so the cut continues it, and the record still names the only stop.
func (s *session) stopSource(ctx context.Context, reopenBy deadline) error {
	if s.rec.Alarm == 0 {
		s.rec.Alarm = rand.Uint64() | 1
		s.rec.StoppedAt = thisWrite
		s.rec.ReopenFor = reopenBy.left()
		s.rec.ReopenBy = reopenBy.wall
		s.reopenBy = reopenBy
	}
	s.stoppedSource = true
	s.reopened = false
	s.warned = false
	if err := s.commit(ctx); err != nil {
		return err
	}
	_, err := pb.NewMaintenanceClient(s.src.conn).Alarm(ctx, s.rec.alarmRequest(pb.AlarmRequest_ACTIVATE))
	if status.Code(err) == codes.Unimplemented {
		s.rec.Fenced = true
		if err := s.commit(ctx); err != nil {
			return err
		}
		err = s.src.set(ctx, s.rec.fence(), encode(gate.Fence{Spans: s.rec.spansUnder(s.rec.Prefix)}))
	}
	switch s.alarmInFlight = transient(err); {
	case s.alarmInFlight:
		return fmt.Errorf("the source may still get stopped; if it rejects writes and its clients have not moved, run %s there: %w",
			s.rec.ReopenCommand(), err)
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

func (r *Record) alarmRequest(action pb.AlarmRequest_AlarmAction) *pb.AlarmRequest {
	return &pb.AlarmRequest{Action: action, MemberID: r.Alarm, Alarm: pb.AlarmType_CORRUPT}
}

// forgetStop records that the source is no longer stopped.
func (r *Record) forgetStop() {
	r.Alarm = 0
	r.Fenced = false
	r.StoppedAt = 0
	r.ReopenFor = 0
	r.ReopenBy = time.Time{}
	r.StoppedFor = ""
	r.ExposedBefore = nil
}

// clearStop sends the request that reopens the source. It does not retry, because each attempt needs the checks of tryReopen.
func (s *session) clearStop(ctx context.Context) (err error) {
	once := s.src.conn.ClientConnInterface
	if s.rec.Fenced {
		_, err = pontoonpb.NewAdminClient(once).SettingPut(ctx, &pontoonpb.SettingRecord{Name: s.rec.fence()})
	} else {
		_, err = pb.NewMaintenanceClient(once).Alarm(ctx, s.rec.alarmRequest(pb.AlarmRequest_DEACTIVATE))
	}
	return s.src.conn.blame(err)
}

// stopIsGone reports whether the source confirms that it does not have the recorded alarm or fence.
func (s *session) stopIsGone(ctx context.Context) bool {
	ctx, cancel := context.WithTimeout(ctx, patience/3)
	defer cancel()
	if s.rec.Fenced {
		settings, err := s.src.settings(ctx)
		return err == nil && settings[s.rec.fence()] == nil
	}
	resp, err := pb.NewMaintenanceClient(s.src.conn).Alarm(ctx, s.rec.alarmRequest(pb.AlarmRequest_GET))
	return err == nil && !slices.ContainsFunc(resp.Alarms, func(a *pb.AlarmMember) bool { return a.MemberID == s.rec.Alarm })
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
