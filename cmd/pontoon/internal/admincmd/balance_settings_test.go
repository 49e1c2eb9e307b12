package admincmd

import (
	"context"
	"encoding/json"
	"fmt"
	"regexp"
	"strings"
	"testing"

	"github.com/pontoon-kv/pontoon/placement/setting"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
)

func TestSettingsShowRangeLimit(t *testing.T) {
	automatic := &pontoonpb.RangeLimit{Bytes: 4 << 30, MergeBytes: 3 << 30, Automatic: true, Why: "automatic"}
	for _, test := range []struct {
		set   map[string]json.RawMessage
		limit *pontoonpb.RangeLimit
		want  string
	}{
		{nil, automatic, "automatic (4 GiB) true, automatic (3 GiB) true"},
		{map[string]json.RawMessage{"splitBytes": []byte("1048576")}, &pontoonpb.RangeLimit{Bytes: 1 << 20}, "1.0 MiB () false, automatic () false"},
	} {
		table := newSettingTable(&setting.Rebalancing{Values: test.set})
		table.setRangeLimit(test.limit)
		var got []string
		for _, s := range table.Settings {
			if strings.HasSuffix(s.Name, "Bytes") {
				got = append(got, fmt.Sprintf("%s (%s) %v", s.Value, s.Effective, s.Automatic))
			}
		}
		if strings.Join(got, ", ") != test.want {
			t.Errorf("got %q, want %s", got, test.want)
		}
	}
}

// pausedMeanwhile is a cluster in which another operator pauses a scheduler between a preview and its change.
type pausedMeanwhile struct{ *fakeCluster }

func (f pausedMeanwhile) BalanceSet(ctx context.Context, r *pontoonpb.BalanceSetRequest) (*pontoonpb.BalanceSetResponse, error) {
	resp, err := f.fakeCluster.BalanceSet(ctx, r)
	if r.Preview && err == nil {
		_, err = f.fakeCluster.BalanceSet(ctx, &pontoonpb.BalanceSetRequest{Pause: []string{"replicas"}})
	}
	return resp, err
}

func TestSettingKeepsConcurrentPause(t *testing.T) {
	f := newFakeCluster()
	addr := f.serveAs(t, pausedMeanwhile{f})
	runLine(t, "balance settings movesPerNode=1 --yes -o json", addr)
	if got := runLine(t, "balance settings", addr); !regexp.MustCompile(`(?s)movesPerNode +1 .*Paused schedulers: replicas`).MatchString(got) {
		t.Errorf("one of the changes is gone:\n%s", got)
	}
}

// previousRelease is a node without the typed calls.
type previousRelease struct{ *fakeCluster }

func (previousRelease) BalanceSet(context.Context, *pontoonpb.BalanceSetRequest) (*pontoonpb.BalanceSetResponse, error) {
	return nil, status.Error(codes.Unimplemented, "unknown method BalanceSet for service pontoonpb.Admin")
}

func TestChangeFindsUpgradedNode(t *testing.T) {
	t.Parallel()
	f := newFakeCluster()
	old, upgraded := f.serveAs(t, previousRelease{f}), f.serve(t)
	if got := runLine(t, "balance pause hot --yes", old); !strings.Contains(got, "binary of the node's release\nexit code 1") {
		t.Errorf("without an upgraded node: %s", got)
	}
	if got := runLine(t, "balance pause hot --yes", old+","+upgraded); !strings.Contains(got, "Done.\n") || strings.Contains(got, "exit code") {
		t.Errorf("with an upgraded node: %s", got)
	}
}
