package recovery

import (
	"context"
	"errors"
	"fmt"

	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	"github.com/pontoon-kv/pontoon/proto/wire"
	"github.com/pontoon-kv/pontoon/storage"
	"google.golang.org/protobuf/proto"
)

// evidence is what one node knows of the transactions that a rebuild could leave partly applied; see whole.go.
type evidence struct {
	// Mark is the highest mark of the node's replicas, with their tails, and Marked the range that has it.
	Mark   ids.Revision
	Marked ids.RangeID
	// Proofs has the revision up to which each survivor in the request has every write.
	Proofs map[ids.RangeID]ids.Revision
	// Decided are the attempts whose outcomes these survivors have applied.
	Decided []ids.Attempt
	Open    []openAttempt
}

// openAttempt is an attempt that holds locks in a range, or whose coordinator still works on it.
type openAttempt struct {
	ID     ids.Attempt
	Range  ids.RangeID // with the locks; 0 if the coordinator reports it
	Anchor []byte      // nil if the coordinator reports it
}

// gatherEvidence reads the open attempts before the marks, so that one which commits meanwhile shows in either.
func (s *Service) gatherEvidence(ctx context.Context, req *request) (*response, error) {
	e := &evidence{Proofs: map[ids.RangeID]ids.Revision{}}
	var err error
	if e.Open, err = s.openAttempts(ctx, req.LocksOf); err != nil {
		return nil, err
	}
	claims, err := s.cfg.Claims()
	if err != nil {
		return nil, err
	}
	for _, t := range req.Targets {
		d := t.Replica.Desc
		if e.Proofs[d.ID], err = Proven(s.cfg.Data, d.ID, claims); err != nil {
			return nil, err
		}
		decided, err := decidedAttempts(s.cfg.Data, d.Span)
		if err != nil {
			return nil, err
		}
		e.Decided = append(e.Decided, decided...)
	}
	e.Mark, e.Marked, err = s.highestMark()
	return &response{Evidence: e}, err
}

// openAttempts returns those that this node coordinates, those with locks in the ranges that it leads, which may be
// volatile, and those with logged locks in some of its replicas.
func (s *Service) openAttempts(ctx context.Context, replicas []ids.RangeID) (open []openAttempt, _ error) {
	for _, id := range s.cfg.Coordinated() {
		open = append(open, openAttempt{ID: id})
	}
	ctx, cancel := context.WithTimeout(ctx, surveyTimeout)
	defer cancel()
	held, silent := s.cfg.Ranges.Held(ctx, 0)
	if silent > 0 {
		return nil, fmt.Errorf("%d ranges failed to list their locks", silent)
	}
	for _, h := range held {
		open = append(open, openAttempt{h.Attempt, h.Range, h.Anchor})
	}
	for _, id := range replicas {
		err := eachLock(s.cfg.Data, id, func(value []byte) error {
			var lock pontoonpb.PreparedRecord
			err := proto.Unmarshal(value, &lock)
			open = append(open, openAttempt{wire.AttemptFromProto(lock.Attempt), id, lock.Anchor})
			return err
		})
		if err != nil {
			return nil, err
		}
	}
	return open, nil
}

// decidedAttempts returns the attempts whose outcomes are stored in a span.
func decidedAttempts(e *storage.Engine, span ids.Span) (decided []ids.Attempt, _ error) {
	view := e.View()
	defer view.Close()
	var corrupt error
	err := view.ScanKeyed(storage.KeyedOutcome, span, func(_, _, value []byte) bool {
		var outcome pontoonpb.OutcomeRecord
		corrupt = proto.Unmarshal(value, &outcome)
		decided = append(decided, wire.AttemptFromProto(outcome.Attempt))
		return corrupt == nil
	})
	return decided, errors.Join(err, corrupt)
}

// highestMark starts with the placement group, which forgets an outcome once the participants have its mark.
func (s *Service) highestMark() (mark ids.Revision, in ids.RangeID, _ error) {
	if s.cfg.Placement.Present() {
		k, _, err := ReadCatalog(s.cfg.Meta)
		if err != nil {
			return 0, 0, err
		}
		mark, in = DecidedMark(k), ids.PlacementRange
	}
	states, err := s.cfg.Data.Ranges()
	if err != nil {
		return 0, 0, err
	}
	for _, state := range states {
		if !ids.UserSpace.Covers(state.Descriptor.Span) {
			continue
		}
		c := Content{Last: state.Applied.MaxRevision, Mark: state.Applied.Mark}
		if err := c.addLog(s.cfg.Data, &state); err != nil {
			return 0, 0, err
		}
		if c.Mark > mark {
			mark, in = c.Mark, state.Descriptor.ID
		}
	}
	return mark, in, nil
}
