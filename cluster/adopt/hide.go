package adopt

import (
	"context"
	"time"

	"github.com/pontoon-kv/pontoon/internal/clock"
	"github.com/pontoon-kv/pontoon/internal/tenancy/gate"
	"google.golang.org/grpc"
)

// closeDelay is how long after a setting was stored no node serves a read without it. The margin is for the replies of a
// deposed leader.
const closeDelay = gate.RecentFor + time.Second

// PartialSetting is ClosedSetting for the setting that keeps root from reading the copy.
func (r *Record) PartialSetting() (name string, value []byte) {
	if r.Hidden && r.Phase != Done {
		value = []byte(gate.PartialValue)
	}
	return gate.PartialSetting + r.Name, value
}

// hide precedes the writes that leave the copy partial for more than a moment.
func (s *session) hide(ctx context.Context) error {
	if s.hidden {
		return nil
	}
	if err := s.markPartial(ctx); err != nil {
		return err
	}
	s.hidden = clock.Sleep(ctx, closeDelay)
	return ctx.Err()
}

func (s *session) markPartial(ctx context.Context) error {
	s.rec.Hidden = true
	if err := s.commit(ctx); err != nil {
		return err
	}
	return s.setWithToken(ctx, gate.PartialSetting, []byte(gate.PartialValue))
}

// resumeHiding makes the setting match the copy that an earlier session has left. It does not need the source, without
// which a torn copy stays torn.
func (s *session) resumeHiding(ctx context.Context) error {
	switch {
	case s.rec.Whole.Source == 0: // its first write has hidden it
		return nil
	case s.rec.Partial():
		return s.markPartial(ctx)
	}
	// 0.8.0 drops Hidden, and leaves the setting.
	stored, err := s.dst.hasSetting(ctx, gate.PartialSetting+s.rec.Name, []byte(gate.PartialValue))
	if err != nil {
		return err
	}
	s.rec.Hidden = s.rec.Hidden || stored
	return s.reveal(ctx)
}

// reveal lets root read the copy. The first commit stores that it is whole, and gives the request a newer token than
// that of hide.
func (s *session) reveal(ctx context.Context) error {
	if !s.rec.Hidden {
		return nil
	}
	if err := s.commit(ctx); err != nil {
		return err
	}
	if err := s.setWithToken(ctx, gate.PartialSetting, nil); err != nil {
		return err
	}
	s.rec.Hidden, s.hidden = false, false
	return s.commit(ctx)
}

// adopterConn marks its calls, so that the destination lets them read a partial copy.
type adopterConn struct{ conn grpc.ClientConnInterface }

func (c adopterConn) Invoke(ctx context.Context, method string, req, resp any, opts ...grpc.CallOption) error {
	return c.conn.Invoke(gate.AsAdopter(ctx), method, req, resp, opts...)
}

func (c adopterConn) NewStream(ctx context.Context, desc *grpc.StreamDesc, method string, opts ...grpc.CallOption) (grpc.ClientStream, error) {
	return c.conn.NewStream(gate.AsAdopter(ctx), desc, method, opts...)
}
