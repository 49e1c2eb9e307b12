package admincmd

import (
	"slices"
	"time"

	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
)

// fakeHistory is the fake cluster's record of steps.
func fakeHistory(q *pontoonpb.PlanQuery) *pontoonpb.BalanceHistory {
	if !q.History {
		return nil
	}
	at := time.Date(2020, 3, 4, 5, 6, 7, 0, time.UTC)
	return &pontoonpb.BalanceHistory{
		State: "active", Text: "not at rest: steps are in progress", SinceUnixMs: at.AddDate(0, 0, -2).UnixMilli(),
		Causes: []*pontoonpb.CauseTotals{
			{
				Cause: "replicas", Meaning: "evens out replicas and bytes across nodes",
				Hour: &pontoonpb.StepTotals{Steps: 1, Copies: 1, Bytes: 3 << 20}, Day: &pontoonpb.StepTotals{Steps: 12, Copies: 12, Bytes: 40 << 20},
			},
			{Cause: "split", Meaning: "splits ranges for size, load or placement rules", Day: &pontoonpb.StepTotals{Steps: 1}},
		},
		Changes: slices.DeleteFunc([]*pontoonpb.PastChange{
			{
				TimeUnixMs: at.UnixMilli(), Kind: "move", RangeId: 4, From: 11, To: 13, Bytes: 3 << 20,
				Cause: "replicas", Reason: "evens out replicas by disk size", Text: "moved from n2 to n4",
			},
			{
				TimeUnixMs: at.Add(-2 * time.Hour).UnixMilli(), Kind: "split", RangeId: 3, Others: []uint64{4},
				Cause: "split", Reason: "the range is too large", Text: "split off range 4",
			},
		}, func(c *pontoonpb.PastChange) bool { return c.TimeUnixMs < q.HistorySinceUnixMs }),
	}
}
