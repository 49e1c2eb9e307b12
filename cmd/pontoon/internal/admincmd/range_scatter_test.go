package admincmd

import (
	"context"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/pontoon-kv/pontoon/audit"
	"github.com/pontoon-kv/pontoon/cmd/pontoon/internal/cli"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	"github.com/spf13/cobra"
	"google.golang.org/grpc"
)

// limitedAdmin is the client of an operator who has used up its budget, and regains one change per minute.
type limitedAdmin struct {
	pontoonpb.AdminClient
	cluster *fakeCluster
	next    time.Time
	changes []string
}

func (a *limitedAdmin) admit(change string, preview bool) error {
	if preview {
		return nil
	}
	if time.Now().Before(a.next) {
		return audit.ErrTooManyChanges
	}
	a.next = time.Now().Add(time.Minute)
	a.changes = append(a.changes, change)
	return nil
}

func (a *limitedAdmin) RangeSplit(
	ctx context.Context, r *pontoonpb.RangeSplitRequest, _ ...grpc.CallOption,
) (*pontoonpb.RangeChangeResponse, error) {
	if err := a.admit(string(r.Key), r.Preview); err != nil {
		return nil, err
	}
	return a.cluster.RangeSplit(ctx, r)
}

func (a *limitedAdmin) RangeMove(
	_ context.Context, r *pontoonpb.RangeMoveRequest, _ ...grpc.CallOption,
) (*pontoonpb.RangeChangeResponse, error) {
	return &pontoonpb.RangeChangeResponse{}, a.admit("scatter", r.Preview)
}

func (a *limitedAdmin) RangeList(
	ctx context.Context, r *pontoonpb.RangeListRequest, _ ...grpc.CallOption,
) (*pontoonpb.RangeListResponse, error) {
	return a.cluster.RangeList(ctx, r)
}

// TestPresplitAtOperatorLimit: the command waits for each change, and a second run pays only for those that are missing.
func TestPresplitAtOperatorLimit(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		cluster := newFakeCluster()
		check := func(keys [][]byte, want ...string) {
			admin := &limitedAdmin{cluster: cluster, next: time.Now().Add(time.Minute)}
			var out strings.Builder
			cmd := &cobra.Command{}
			cmd.SetOut(&out)
			cmd.SetErr(&out)
			o := &cli.ChangeOptions{Yes: true, NoWait: true}
			if err := presplit(t.Context(), o, cmd, &cli.Conn{AdminClient: admin}, []byte("p/"), keys, time.Hour); err != nil {
				t.Fatal(err)
			}
			if !slices.Equal(admin.changes, want) {
				t.Errorf("got the changes %q, want %q", admin.changes, want)
			}
			if strings.Count(out.String(), "slowing down") != 1 {
				t.Errorf("expected one warning in\n%s", &out)
			}
		}
		check([][]byte{[]byte("p/5")}, "p/", "p/5", "p0", "scatter")
		check([][]byte{[]byte("p/2"), []byte("p/5")}, "p/", "p/2", "scatter")
	})
}
