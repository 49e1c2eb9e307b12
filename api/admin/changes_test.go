package admin

import (
	"context"
	"errors"
	"slices"
	"testing"
	"testing/synctest"

	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
)

// pinBook is a placement that has only jobs. If it is down, it does not answer.
type pinBook struct {
	PlacementAdmin
	jobs  []*pontoonpb.JobRecord
	ended []uint64
	down  bool
}

func (b *pinBook) Plan(ctx context.Context, _ *pontoonpb.PlanQuery) (*pontoonpb.PlanReply, error) {
	if b.down {
		<-ctx.Done()
		return nil, ctx.Err()
	}
	return &pontoonpb.PlanReply{Jobs: b.jobs}, nil
}

func (b *pinBook) EndJob(ctx context.Context, id uint64) error {
	b.ended = append(b.ended, id)
	return ctx.Err()
}

func TestSettlePins(t *testing.T) {
	job := func(id uint64, kind, start, end string) *pontoonpb.JobRecord {
		return &pontoonpb.JobRecord{Id: id, Kind: kind, Start: []byte(start), End: []byte(end)}
	}
	jobs := []*pontoonpb.JobRecord{
		job(1, jobPinLeader, "a", "z"), job(2, jobPinLeader, "c", "d"), job(3, jobPin, "b", "c"), job(4, jobPinLeader, "b", "c"),
	}
	for name, tc := range map[string]struct {
		own    uint64
		failed error
		down   bool
		ended  []uint64
	}{
		"no pin":       {ended: []uint64{1, 4}},
		"new pin":      {own: 4, ended: []uint64{1}},
		"failed":       {own: 4, failed: errors.New("refused"), ended: []uint64{4}},
		"no placement": {down: true},
	} {
		synctest.Test(t, func(t *testing.T) {
			b := &pinBook{jobs: jobs, down: tc.down}
			expired, cancel := context.WithCancel(t.Context())
			cancel()
			err := New(Deps{Placement: b}).settlePins(expired, &pontoonpb.RangeChangeResponse{}, job(tc.own, jobPinLeader, "b", "c"), tc.failed)
			if !errors.Is(err, tc.failed) || !slices.Equal(b.ended, tc.ended) {
				t.Errorf("%s: error %v, ended %v, want %v", name, err, b.ended, tc.ended)
			}
		})
	}
}
