package placement

import (
	"context"
	"time"

	"github.com/pontoon-kv/pontoon/placement/catalog"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	"go.uber.org/zap"
)

// PutHold creates or renews a hold, which keeps history on disk even if it is compacted. Once it returns, no replica is
// told that it may remove history above the returned revision. A hold that is not renewed expires after about ttl.
func (c *Client) PutHold(
	ctx context.Context,
	id uint64,
	ttl time.Duration,
	note string,
) (held ids.Revision, err error) {
	h := catalog.HoldToProto(catalog.Hold{ID: id, TTL: ttl, Note: note})
	r, err := c.call(ctx, &pontoonpb.PlacementCall{Kind: &pontoonpb.PlacementCall_PutHold{PutHold: h}}, true)
	return ids.Revision(r.GetHeld()), err
}

// MoveHold creates or renews a hold on history, and raises it to a revision. A new hold is never below the compaction
// floor.
func (c *Client) MoveHold(
	ctx context.Context, id uint64, to ids.Revision, ttl time.Duration, note string,
) error {
	h := catalog.HoldToProto(catalog.Hold{ID: id, Revision: to, TTL: ttl, Note: note})
	_, err := c.call(ctx, &pontoonpb.PlacementCall{Kind: &pontoonpb.PlacementCall_PutHold{PutHold: h}}, true)
	return err
}

// EndHold ends a hold. It is no error if the hold has ended already.
func (c *Client) EndHold(ctx context.Context, id uint64) error {
	_, err := c.call(ctx, &pontoonpb.PlacementCall{Kind: &pontoonpb.PlacementCall_EndHold{
		EndHold: &pontoonpb.EndHold{Id: id}}}, true)
	return err
}

// holdWatch is what a placement leader knows of the age of a hold.
type holdWatch struct {
	renewals uint64
	begun    time.Duration // when this leader first saw the hold
	since    time.Duration // when this leader first saw the last renewal, or last proposed the end
}

// endHoldsLocked returns the commands that end the holds that were not renewed in time. A new placement leader restarts
// their TTLs.
func (s *Service) endHoldsLocked(now time.Duration) (commands []*pontoonpb.PlacementCommand) {
	if !s.mu.leading {
		s.mu.expiries.holds = nil
		return nil
	}
	holds := s.mu.catalog.Holds()
	if len(holds) == 0 {
		s.mu.expiries.holds = nil
		return nil
	}
	seen := make(map[uint64]holdWatch, len(holds))
	for _, h := range holds {
		w, ok := s.mu.expiries.holds[h.ID]
		switch {
		case !ok:
			w = holdWatch{renewals: h.Renewals, begun: now, since: now}
		case w.renewals != h.Renewals:
			w.renewals, w.since = h.Renewals, now
		case now-w.since > h.TTL:
			s.log.Info(
				"history hold expired without renewal",
				zap.String("for", h.Note),
				zap.Duration("after", now-w.since),
			)
			w.since = now
			commands = append(commands, &pontoonpb.PlacementCommand{Kind: &pontoonpb.PlacementCommand_EndHold{
				EndHold: &pontoonpb.EndHold{Id: h.ID}}})
		}
		seen[h.ID] = w
	}
	s.mu.expiries.holds = seen
	return commands
}
