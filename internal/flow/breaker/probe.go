package breaker

import (
	"bytes"
	"context"
	"time"

	"github.com/pontoon-kv/pontoon/internal/clock"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	"go.uber.org/zap"
)

// monitor updates the state of a stall until it is over.
func (s *Set) monitor(ctx context.Context, st *Stall) {
	defer s.end(st)
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	key, failed := st.desc.Span.Start, make(chan error)
	s.cfg.Tasks.Start(func(context.Context) {
		defer cancel()
		s.probeUntilResponse(ctx, key, failed)
	})
	tick := time.NewTicker(Interval)
	defer tick.Stop()
	for {
		select {
		case <-ctx.Done():
			return
		case err := <-failed:
			if st.State() < Failed {
				s.cfg.Logger.Warn("requests are waiting for an unavailable range; see `pontoon cluster status`",
					zap.Uint64("range", uint64(st.desc.ID)), zap.Error(err))
			}
			s.raise(st, Failed)
		case <-tick.C:
			if s.outdated(ctx, st.desc) {
				return
			}
			if s.raise(st, Late); s.cfg.MayBeLeaderless(key) {
				s.raise(st, Open)
			}
		}
	}
}

// outdated reports whether a range has other bounds by now. After a split, the probe says nothing about the right half,
// and those who wait for it have to look up their keys again.
func (s *Set) outdated(ctx context.Context, d *ids.Descriptor) bool {
	ctx, cancel := context.WithTimeout(ctx, Interval)
	defer cancel()
	now, err := s.cfg.Ranges.Locate(ctx, d.Span)
	return err != nil || len(now) != 1 || now[0].ID != d.ID || !bytes.Equal(now[0].Span.End, d.Span.End)
}

func (s *Set) raise(st *Stall, to State) {
	from := st.State()
	st.state.Store(int32(max(from, to)))
	if from < Open && to >= Open {
		s.open.Add(1)
		s.trips.Add(1)
		close(st.opened)
	}
}

func (s *Set) end(st *Stall) {
	s.mu.Lock()
	delete(s.stalls, st.desc.ID)
	s.mu.Unlock()
	if State(st.state.Swap(int32(Closed))) >= Open {
		s.open.Add(-1)
	}
	close(st.over)
}

// probeUntilResponse returns when the range of a key has responded, or ctx is done. It reports each failure.
func (s *Set) probeUntilResponse(ctx context.Context, key []byte, failed chan<- error) {
	for {
		err := s.send(ctx, key)
		if err == nil || ctx.Err() != nil {
			return
		}
		select {
		case failed <- err:
		case <-ctx.Done():
		}
		if !clock.Sleep(ctx, Interval) {
			return
		}
	}
}

// send passes a request without effect through the pipeline of a key's range: a Forget for no attempt. Its response
// follows the commit of the entries ahead of it. But it waits for no lock, and is accepted even if the range's queue is
// full, so one stuck key does not open the breaker of its whole range.
func (s *Set) send(ctx context.Context, key []byte) error {
	ctx, cancel := context.WithTimeout(ctx, s.cfg.Timeout)
	defer cancel()
	req := &pontoonpb.ForgetRequest{Anchor: key}
	return s.cfg.Ranges.Step(ctx, key, pontoonpb.RangeCall_FORGET, req, &pontoonpb.ForgetReply{}, true)
}
