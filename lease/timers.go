package lease

import (
	"context"
	"errors"
	"time"

	"github.com/pontoon-kv/pontoon/auth"
	"github.com/pontoon-kv/pontoon/internal/clock"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	"go.uber.org/zap"
)

// handoverGrace is how long Close waits for handovers. A stopping node has just given its leaders away.
const handoverGrace = time.Second

// CheckpointInterval returns Config.CheckpointInterval, for the leaders of lease ranges.
func (s *Service) CheckpointInterval() time.Duration { return s.cfg.CheckpointInterval }

// HandOver delivers the timers of a leader on this node to its successor. If that fails, the TTLs restart.
func (s *Service) HandOver(requests []*pontoonpb.LeaseTimersRequest) {
	s.work.Run(func(closing context.Context) {
		ctx, cancel := context.WithTimeout(auth.AsNode(context.WithoutCancel(closing)), s.cfg.Timeout)
		defer cancel()
		defer context.AfterFunc(closing, func() { clock.Sleep(ctx, handoverGrace); cancel() })()
		for attempt := 0; len(requests) > 0; attempt++ {
			req, reply := requests[0], &pontoonpb.LeaseTimersReply{}
			err := s.records.Step(ctx, ids.LeaseKey(req.Ids[0]), pontoonpb.RangeCall_LEASE_TIMERS, req, reply, true)
			_, behind := errors.AsType[*ids.WrongRangeError](err) // the successor may not have applied a merge yet
			if err == nil {
				requests = requests[1:]
			} else if !behind || !clock.Sleep(ctx, backoff.Delay(attempt)) {
				s.log.Info("failed to hand over lease timers; the TTLs restart", zap.Uint64("range", req.RangeId), zap.Error(err))
				return
			}
		}
	})
}
