package admincmd

import (
	"context"
	"errors"
	"slices"
	"strings"
	"testing"

	"github.com/pontoon-kv/pontoon/cmd/pontoon/internal/cli"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	"github.com/pontoon-kv/pontoon/proto/wire"
	"github.com/spf13/cobra"
	"google.golang.org/grpc"
)

// fakeRecovery has one range without quorum, and records the nodes that it is told to fence.
type fakeRecovery struct {
	fenced     []uint64
	checksTxns bool
}

func (f *fakeRecovery) RecoveryPlan(context.Context, *pontoonpb.RecoveryRequest, ...grpc.CallOption) (*pontoonpb.RecoveryReport, error) {
	return &pontoonpb.RecoveryReport{
		Lost: []*pontoonpb.RecoveryNode{{Id: 6, Name: "n6"}, {Id: 7, Name: "n7"}},
		Ranges: []*pontoonpb.RecoveredRange{{
			Range:    wire.DescriptorToProto(&ids.Descriptor{ID: 3, Span: ids.UserSpace}),
			Survivor: &pontoonpb.RecoveryNode{Name: "n5"}, Voters: 3, VotersLeft: 1, CompleteThrough: 61,
		}, {
			Range: wire.DescriptorToProto(&ids.Descriptor{Span: ids.Span{Start: ids.UserKey([]byte("/b/")), End: ids.UserKey([]byte("/c/"))}}),
			Empty: true,
		}},
		LostHaveQuorum: true,
		ChecksTxns:     f.checksTxns,
		InDoubt:        []*pontoonpb.BatchInDoubt{{Id: "b1"}},
	}, nil
}

func (f *fakeRecovery) RangeRecover(ctx context.Context, r *pontoonpb.RecoveryRequest, _ ...grpc.CallOption) (*pontoonpb.RecoveryReport, error) {
	f.fenced = r.Lost
	return f.RecoveryPlan(ctx, r)
}

// allReachable has nothing to recover.
type allReachable struct{ pontoonpb.RecoveryClient }

func (allReachable) RecoveryPlan(context.Context, *pontoonpb.RecoveryRequest, ...grpc.CallOption) (*pontoonpb.RecoveryReport, error) {
	return &pontoonpb.RecoveryReport{}, nil
}

// TestRecoverNamesLackOfSpace: a range may lack quorum although a majority of its nodes is reachable.
func TestRecoverNamesLackOfSpace(t *testing.T) {
	status := func() (*pontoonpb.OverviewResponse, error) {
		return &pontoonpb.OverviewResponse{Problems: []*pontoonpb.Problem{
			{Kind: "node-silent", Text: "n2 unreachable"},
			{Kind: "replica-no-space", Text: "n3 has too little disk space", Remedy: "free 1 GiB"},
		}}, nil
	}
	var out strings.Builder
	cmd := &cobra.Command{}
	cmd.SetOut(&out)
	err := recoverRanges(t.Context(), &cli.ChangeOptions{}, cmd, allReachable{}, &pontoonpb.RecoveryRequest{}, status)
	if err != nil || !strings.HasSuffix(out.String(), "nothing to recover.\nBut n3 has too little disk space: free 1 GiB.\n") {
		t.Errorf("%v:\n%s", err, out.String())
	}
}

// TestRecoverAsks: the plan is always printed, and nothing is fenced without consent.
func TestRecoverAsks(t *testing.T) {
	for _, tc := range []struct {
		yes, dryRun, fails bool
		fenced             []uint64
	}{{fails: true}, {dryRun: true}, {yes: true, dryRun: true}, {yes: true, fenced: []uint64{6, 7}}} {
		var out strings.Builder
		cmd, f := &cobra.Command{}, &fakeRecovery{checksTxns: true}
		cmd.SetOut(&out)
		cmd.SetIn(strings.NewReader("y\n")) // not a terminal
		err := recoverRanges(t.Context(), &cli.ChangeOptions{Yes: tc.yes, DryRun: tc.dryRun}, cmd, f, &pontoonpb.RecoveryRequest{}, nil)
		if (err != nil) != tc.fails || !slices.Equal(f.fenced, tc.fenced) {
			t.Errorf("%+v: fenced %v, error %v", tc, f.fenced, err)
		}
		if explained := strings.Contains(out.String(), "--revision N"); explained != (f.fenced != nil) {
			t.Errorf("%+v: the way to restore recreated ranges is explained: %v", tc, explained)
		}
		for _, want := range []string{
			"1 of 3", "writes after revision 61", "removed permanently: n6, n7", "may be lost", "everything", "splits in two",
			`"/b/" to "/c/"`, "b1 has no known outcome",
		} {
			if !strings.Contains(out.String(), want) {
				t.Errorf("%+v: no %q in:\n%s", tc, want, out.String())
			}
		}
	}
}

// TestRecoverThroughEarlierRelease: such a node checks neither transactions nor tenants, and no flag accepts a leak.
func TestRecoverThroughEarlierRelease(t *testing.T) {
	for _, req := range []*pontoonpb.RecoveryRequest{{}, {AllowPartialTxns: true}, {RecreateEmpty: true}} {
		var out strings.Builder
		cmd, f := &cobra.Command{}, &fakeRecovery{}
		cmd.SetOut(&out)
		err := recoverRanges(t.Context(), &cli.ChangeOptions{Yes: true}, cmd, f, req, nil)
		if !errors.Is(err, errUnchecked) || f.fenced != nil {
			t.Errorf("%v: fenced %v, error %v", req, f.fenced, err)
		}
	}
}

func TestRecoverAdvisesStartOnlyWithOneHistory(t *testing.T) {
	lost := []*pontoonpb.RecoveryNode{{Name: "n3"}}
	for _, diverged := range [][]*pontoonpb.RecoveryNode{nil, lost} {
		var out strings.Builder
		printLost(&out, &pontoonpb.RecoveryReport{Lost: lost, Diverged: diverged})
		advises, warns := strings.Contains(out.String(), "start them instead"), strings.Contains(out.String(), "another history than n3")
		if advises == warns || warns != (diverged != nil) {
			t.Errorf("diverged: %v\n%s", diverged, out.String())
		}
	}
}
