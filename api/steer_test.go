package api

import (
	"context"
	"errors"
	"slices"
	"strings"
	"sync"
	"testing"

	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	"github.com/pontoon-kv/pontoon/proto/wire"
	"github.com/pontoon-kv/pontoon/rangegroup"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"
)

// fakePlacement is a placement service that records its requests.
type fakePlacement struct {
	c      *fakeCluster
	err    error  // returned by every method
	silent uint64 // node
	mu     sync.Mutex
	states map[ids.NodeID]pontoonpb.NodeState
	jobs   []*pontoonpb.JobRecord
	ended  []uint64
	set    map[string][]byte
	// refusal is the verdict on every change of a node.
	refusal string
	// conflicts is how many more changes of nodes fail their condition.
	conflicts int
}

func newFakePlacement(c *fakeCluster) *fakePlacement {
	return &fakePlacement{c: c, states: map[ids.NodeID]pontoonpb.NodeState{}, set: map[string][]byte{}}
}

func (f *fakePlacement) Plan(_ context.Context, q *pontoonpb.PlanQuery) (*pontoonpb.PlanReply, error) {
	return &pontoonpb.PlanReply{Tolerance: 1, Lines: []string{q.String()}, Nodes: []*pontoonpb.NodeStanding{
		{Node: &pontoonpb.NodeRecord{Id: f.silent}, SilentMs: 90_000},
	}}, f.err
}

func (f *fakePlacement) ChangeNodeStates(_ context.Context, set *pontoonpb.SetNodeState, _ []*pontoonpb.NodeStanding) error {
	f.mu.Lock()
	defer f.mu.Unlock()
	if f.conflicts > 0 {
		f.conflicts--
		return status.Error(codes.Aborted, "the states have changed")
	}
	for _, node := range append(set.Others, set.Node) {
		f.states[ids.NodeID(node)] = set.State
	}
	return f.err
}

func (f *fakePlacement) PutJob(_ context.Context, j *pontoonpb.JobRecord) (uint64, error) {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.jobs = append(f.jobs, j)
	return uint64(len(f.jobs)), f.err
}

func (f *fakePlacement) EndJob(_ context.Context, id uint64) error {
	f.ended = append(f.ended, id)
	return f.err
}

func (f *fakePlacement) StaleSettings(context.Context) (map[string][]byte, error) {
	return f.set, f.err
}

func (f *fakePlacement) CurrentSettings(ctx context.Context) (map[string][]byte, error) {
	return f.StaleSettings(ctx)
}

func (f *fakePlacement) PutSettingWithToken(ctx context.Context, name string, value []byte, _ uint64) error {
	return f.PutSetting(ctx, name, value)
}

func (f *fakePlacement) SetLabels(context.Context, ids.NodeID, map[string]string) error { return f.err }

func (f *fakePlacement) Judge(context.Context, pontoonpb.AdminServer, *pontoonpb.PlanQuery) (*pontoonpb.PlanReply, error) {
	return &pontoonpb.PlanReply{Verdict: &pontoonpb.NodeVerdict{Refusal: f.refusal}}, f.err
}

func (f *fakePlacement) Recovery() pontoonpb.RecoveryServer {
	return pontoonpb.UnimplementedRecoveryServer{}
}

func (f *fakePlacement) Overview(context.Context) (*pontoonpb.OverviewResponse, error) {
	return f.OverviewAlone(), f.err
}

func (f *fakePlacement) OverviewAlone() *pontoonpb.OverviewResponse {
	return &pontoonpb.OverviewResponse{}
}

func (f *fakePlacement) Ranges(_ context.Context, r *pontoonpb.RangesRequest) (*pontoonpb.RangesResponse, error) {
	return f.RangesAlone(r)
}

func (f *fakePlacement) RangesAlone(*pontoonpb.RangesRequest) (*pontoonpb.RangesResponse, error) {
	return &pontoonpb.RangesResponse{}, f.err
}

func (f *fakePlacement) FinishUpgrade(context.Context) error { return nil }

func (f *fakePlacement) PutSetting(_ context.Context, name string, value []byte) error {
	f.set[name] = value
	return f.err
}

func (f *fakePlacement) AllocateRanges(context.Context, int) (ids.RangeID, error) {
	return f.c.NewRange(), f.err
}

func (f *fakePlacement) Merge(_ context.Context, key []byte) (*pontoonpb.ChangeReply, error) {
	ranges := f.c.Ranges()
	for i, d := range ranges {
		if d.Span.Contains(key) {
			whole := *d
			whole.Span.End, whole.Generation = ranges[i+1].Span.End, d.Generation+1
			f.c.SetRanges(slices.Replace(ranges, i, i+2, &whole))
			return &pontoonpb.ChangeReply{Ranges: wire.DescriptorsToProto([]*ids.Descriptor{&whole})}, f.err
		}
	}
	return nil, errors.New("no such range")
}

// newAdmin makes a cluster of four nodes whose ranges 3 and 4 meet at "m". It returns the service for
// operators on one node.
func newAdmin(t *testing.T, at ids.NodeID) (*fakeCluster, *fakePlacement, pontoonpb.AdminServer) {
	c := newFakeCluster(t, 4, "m")
	t.Cleanup(c.close)
	st := newFakePlacement(c)
	c.nodes[at].deps.Placement = st
	return c, st, c.nodes[at].open(t, Config{}).Admin()
}

// spans prints ranges with their ids and bounds.
func spans(ds []*pontoonpb.Descriptor) string {
	var parts []string
	for _, d := range ds {
		parts = append(parts, wire.DescriptorFromProto(d).String())
	}
	return strings.Join(parts, "; ")
}

func TestRangeSplit(t *testing.T) {
	first := ids.FirstUserRange
	// Node 1 leads the first range, and node 4 has no replica of it.
	for _, at := range []ids.NodeID{1, 4} {
		c, _, admin := newAdmin(t, at)
		ctx := t.Context()
		preview, err := admin.RangeSplit(ctx, &pontoonpb.RangeSplitRequest{Key: []byte("c"), Preview: true})
		if err != nil || len(preview.After) != 2 || c.Range(first).Generation != 1 {
			t.Fatalf("node %v: preview: %v, %v; then %v", at, preview, err, c.Range(first))
		}
		// The first attempt meets another change. The answer to the second is lost after it had its effect.
		attempts := 0
		c.nodes[1].OnWrite = func(req rangegroup.Request) error {
			if _, ok := req.Op.(*pontoonpb.SplitRequest); !ok {
				return nil
			}
			switch attempts++; attempts {
			case 1:
				return status.Error(codes.Unavailable, "another change is in progress")
			case 2:
				if _, err := c.Change(req); err != nil {
					t.Error(err)
				}
				return &ids.AmbiguousError{Range: req.Range, Reason: "lost"}
			}
			return nil
		}
		got, err := admin.RangeSplit(ctx, &pontoonpb.RangeSplitRequest{Key: []byte("c")})
		if err != nil {
			t.Fatal(err)
		}
		want := `range 3 gen 2 ["","c"); range 5 gen 2 ["c","m")`
		if spans(got.After) != want || spans(got.Before) != `range 3 gen 1 ["","m")` {
			t.Errorf("node %v: %s became %s, want %s", at, spans(got.Before), spans(got.After), want)
		}
		again, err := admin.RangeSplit(ctx, &pontoonpb.RangeSplitRequest{Key: []byte("c")})
		if err != nil || !proto.Equal(again.Before[0], again.After[0]) || len(c.Ranges()) != 3 {
			t.Errorf("node %v: a second time: %v, %v; %v", at, again, err, c.Ranges())
		}
	}
}

func TestRangeMergeAndTransfer(t *testing.T) {
	c, _, admin := newAdmin(t, 1)
	ctx := t.Context()
	if _, err := admin.RangeTransfer(ctx, &pontoonpb.RangeTransferRequest{RangeId: 4, To: 3, Preview: true}); err != nil {
		t.Error(err)
	}
	if l := c.Leader(4); l != 2 {
		t.Errorf("a preview made %v the leader", l)
	}
	if _, err := admin.RangeTransfer(ctx, &pontoonpb.RangeTransferRequest{RangeId: 4, To: 3}); err != nil {
		t.Error(err)
	}
	if l := c.Leader(4); l != 3 {
		t.Errorf("node %v leads range 4, want 3", l)
	}

	// Ranges 3 and 4 are on different nodes.
	_, err := admin.RangeMerge(ctx, &pontoonpb.RangeMergeRequest{RangeId: 3, Preview: true})
	if status.Code(err) != codes.FailedPrecondition {
		t.Errorf("preview of a merge that cannot succeed: %v", err)
	}
	split, err := admin.RangeSplit(ctx, &pontoonpb.RangeSplitRequest{Key: []byte("c")})
	if err != nil {
		t.Fatal(err)
	}
	right := split.After[1].Id
	preview, err := admin.RangeMerge(ctx, &pontoonpb.RangeMergeRequest{RangeId: 3, Preview: true})
	if err != nil || len(preview.Before) != 2 || spans(preview.After) != `range 3 gen 2 ["","m")` || len(c.Ranges()) != 3 {
		t.Errorf("preview: %v, %v", preview, err)
	}
	if _, err := admin.RangeMerge(ctx, &pontoonpb.RangeMergeRequest{RangeId: 3, Other: 9}); status.Code(err) != codes.FailedPrecondition {
		t.Errorf("with another neighbour: %v", err)
	}
	got, err := admin.RangeMerge(ctx, &pontoonpb.RangeMergeRequest{RangeId: 3, Other: right})
	if err != nil || spans(got.After) != `range 3 gen 3 ["","m")` {
		t.Errorf("merge: %v, %v", got, err)
	}
	for _, id := range []uint64{4, right} { // the last range, and one that no longer exists
		if _, err := admin.RangeMerge(ctx, &pontoonpb.RangeMergeRequest{RangeId: id}); err == nil {
			t.Errorf("range %d was merged", id)
		}
	}
}

func TestRangeMove(t *testing.T) {
	_, st, admin := newAdmin(t, 1)
	ctx := t.Context()
	for _, tc := range []struct {
		req  *pontoonpb.RangeMoveRequest
		code codes.Code
	}{
		{&pontoonpb.RangeMoveRequest{RangeId: 9, From: 1, To: 4}, codes.NotFound},
		{&pontoonpb.RangeMoveRequest{RangeId: 3, From: 4, To: 1}, codes.FailedPrecondition},
		{&pontoonpb.RangeMoveRequest{RangeId: 3, From: 1, To: 2}, codes.FailedPrecondition},
		{&pontoonpb.RangeMoveRequest{RangeId: 3, From: 1}, codes.FailedPrecondition},
		{&pontoonpb.RangeMoveRequest{RangeId: 3, From: 1, To: 4, Preview: true}, codes.OK},
	} {
		if _, err := admin.RangeMove(ctx, tc.req); status.Code(err) != tc.code {
			t.Errorf("%v: %v, want %v", tc.req, err, tc.code)
		}
	}
	if len(st.jobs) > 0 {
		t.Fatalf("jobs by previews and refused moves: %v", st.jobs)
	}
	got, err := admin.RangeMove(ctx, &pontoonpb.RangeMoveRequest{RangeId: 3, From: 1, To: 4})
	if err != nil || got.Job != 1 || len(st.jobs) != 1 {
		t.Fatalf("%v, %v; jobs %v", got, err, st.jobs)
	}
	if j := st.jobs[0]; j.Kind != "move" || j.RangeId != 3 || j.From != 1 || j.To != 4 || j.CreatedUnix == 0 {
		t.Errorf("job %v", j)
	}
	d := wire.DescriptorFromProto(got.After[0])
	if _, still := d.On(1); still || d.Voters() != 3 {
		t.Errorf("to be afterwards: %v", got.After)
	}
}

// TestNodeStates: a change that was safe in its preview is refused if it no longer is. It is judged again after a conflict.
func TestNodeStates(t *testing.T) {
	_, st, admin := newAdmin(t, 1)
	ctx := t.Context()
	leave := &pontoonpb.SetNodeState{Node: 2, Others: []uint64{3}, State: pontoonpb.NodeState_NODE_LEAVING}
	if p, err := admin.Plan(ctx, &pontoonpb.PlanQuery{Suppose: leave}); err != nil || p.Verdict == nil || p.Verdict.Refusal != "" {
		t.Fatalf("preview: %v, %v", p, err)
	}
	st.refusal = "a node has failed"
	_, err := admin.NodeState(ctx, leave)
	if status.Code(err) != codes.FailedPrecondition || !strings.Contains(err.Error(), st.refusal) || len(st.states) > 0 {
		t.Errorf("after a failure: %v; states %v", err, st.states)
	}
	st.refusal, st.conflicts = "", 3
	if _, err := admin.NodeState(ctx, leave); err != nil || st.states[2] != leave.State || st.states[3] != leave.State {
		t.Errorf("%v; states %v", err, st.states)
	}
	st.conflicts = 1000
	if _, err := admin.NodeState(ctx, leave); status.Code(err) != codes.Aborted {
		t.Errorf("with endless conflicts: got %v, want Aborted", err)
	}
}

func TestPlacementAnswers(t *testing.T) {
	_, st, admin := newAdmin(t, 1)
	ctx := t.Context()
	st.set = map[string][]byte{"b": []byte("2"), "a": []byte("1"), "c": []byte("3"), "backup/secret": []byte("hidden")}
	if all, err := admin.Settings(ctx, &pontoonpb.SettingsRequest{}); err != nil || len(all.Settings) != 3 || all.Settings[0].Name != "a" {
		t.Errorf("settings: %v, %v", all, err)
	}
	if _, err := admin.JobEnd(ctx, &pontoonpb.EndJob{Id: 7}); err != nil || len(st.ended) != 1 || st.ended[0] != 7 {
		t.Errorf("ended %v, %v", st.ended, err)
	}
	if p, err := admin.Plan(ctx, &pontoonpb.PlanQuery{RangeId: 3}); err != nil || p.Tolerance != 1 {
		t.Errorf("plan: %v, %v", p, err)
	}
	for _, tc := range []struct {
		err  error
		code codes.Code
		text string
	}{
		{&ids.AmbiguousError{Reason: "cut"}, codes.Unknown, "the outcome is unknown"},
		{&ids.UnavailableError{Reason: "no leader"}, codes.Unavailable, "no leader"},
		{context.DeadlineExceeded, codes.DeadlineExceeded, "request timed out"},
		{status.Error(codes.NotFound, "no node 9"), codes.NotFound, "no node 9"},
	} {
		st.err = tc.err
		_, err := admin.Plan(ctx, &pontoonpb.PlanQuery{})
		if status.Code(err) != tc.code || !strings.Contains(err.Error(), tc.text) {
			t.Errorf("%v arrives as %v", tc.err, err)
		}
	}
}

// TestRangeSplitUndone: the answer to a split is lost. Before the request is repeated, another operator
// merges the two ranges. The id of the first attempt cannot be used again.
func TestRangeSplitUndone(t *testing.T) {
	c, st, admin := newAdmin(t, 1)
	var used []uint64
	c.nodes[1].OnWrite = func(req rangegroup.Request) error {
		split, ok := req.Op.(*pontoonpb.SplitRequest)
		if !ok {
			return nil
		}
		if used = append(used, split.NewRange); len(used) > 1 {
			return nil
		}
		if _, err := c.Change(req); err != nil {
			t.Error(err)
		}
		if _, err := st.Merge(t.Context(), ids.UserKey([]byte("a"))); err != nil {
			t.Error(err)
		}
		return &ids.AmbiguousError{Range: req.Range, Reason: "lost"}
	}
	got, err := admin.RangeSplit(t.Context(), &pontoonpb.RangeSplitRequest{Key: []byte("c")})
	if err != nil || len(used) < 2 {
		t.Fatalf("%v, %v, splits for %v", got, err, used)
	}
	if used[0] == used[len(used)-1] {
		t.Errorf("range %d was absorbed, and is to be made again: %v", used[0], used)
	}
}
