package recovery

import (
	"context"
	"errors"
	"fmt"
	"slices"

	"github.com/pontoon-kv/pontoon/multiraft"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	"github.com/pontoon-kv/pontoon/storage"
	"google.golang.org/protobuf/proto"
)

// Applying the rest of a survivor's log may commit a transaction at a revision that the lost replicas had ruled out.
// Its participants then write below revisions that were read without it. A watcher with a live feed is canceled when
// the write arrives. One that has to read history would skip it, so the participants compact their history first.

// compactParticipants raises the physical floor of all ranges with locks whose anchors are in the given ranges.
func (r *run) compactParticipants(ctx context.Context, anchors []*Range) error {
	req := request{Step: stepConfirm}
	req.Seen.Floor = ids.Revision(r.report.Compacted)
	for _, g := range anchors {
		req.Spans = append(req.Spans, g.Span)
	}
	resps, err := r.onAll(ctx, req)
	if err != nil {
		return err
	}
	// A follower may lag, so the leader's response takes precedence.
	pending, settled := map[ids.RangeID]bool{}, map[ids.RangeID]bool{}
	for _, resp := range resps {
		for _, id := range resp.Leads {
			settled[id] = true
		}
		for _, id := range resp.Locked {
			pending[id] = true
		}
	}
	for _, g := range r.Ranges {
		if pending[g.ID] && !settled[g.ID] && !r.isDoomed(g) { // a range that will be rebuilt gets its floor from the rebuild
			return fmt.Errorf("range %d has locks of undecided transactions, and no leader has compacted its history yet", g.ID)
		}
	}
	return nil
}

// compactLocked asks the local replicas with locks whose anchors are in spans to raise their physical floors. It
// reports those that have not yet in resp.Locked, and the other ranges that this node leads in resp.Leads.
func (s *Service) compactLocked(anchors []ids.Span, floor ids.Revision, resp *response) error {
	for _, st := range s.cfg.Ranges.Statuses() {
		d, locked := st.Descriptor, false
		if st.GCFloor < floor && ids.UserSpace.Covers(d.Span) {
			var err error
			if locked, err = hasLocks(s.cfg.Data, d.Span, anchors); err != nil {
				return err
			}
		}
		if locked {
			s.cfg.Ranges.DiscardHistory(d.ID, floor)
			resp.Locked = append(resp.Locked, d.ID)
		} else if st.Raft.Role == multiraft.Leader {
			resp.Leads = append(resp.Leads, d.ID)
		}
	}
	return nil
}

func hasLocks(e *storage.Engine, span ids.Span, anchors []ids.Span) (found bool, err error) {
	view := e.View()
	defer view.Close()
	var corrupt error
	err = view.ScanKeyed(storage.KeyedLock, span, func(_, _, value []byte) bool {
		var lock pontoonpb.PreparedRecord
		corrupt = proto.Unmarshal(value, &lock)
		found = slices.ContainsFunc(anchors, func(s ids.Span) bool { return s.Contains(lock.Anchor) })
		return corrupt == nil && !found
	})
	return found, errors.Join(err, corrupt)
}
