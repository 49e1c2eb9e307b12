package node

import (
	"context"
	"io"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/pontoon-kv/pontoon/internal/observe/problem"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/grpc"
)

// discardedSnapshot is the stream of a client that reads a whole snapshot.
type discardedSnapshot struct {
	grpc.ServerStream
	ctx context.Context
}

func (d discardedSnapshot) Context() context.Context                 { return d.ctx }
func (discardedSnapshot) Send(*pontoonpb.SnapshotSaveResponse) error { return nil }

// brokenSnapshot is the stream of a client whose connection breaks during the file's only message.
type brokenSnapshot struct{ discardedSnapshot }

func (brokenSnapshot) Send(m *pontoonpb.SnapshotSaveResponse) error {
	if len(m.Data) == 0 {
		return nil
	}
	time.Sleep(time.Second)
	return io.ErrClosedPipe
}

// TestAdviceEndsWithItsRemedy steps the wall clock of a cluster that nobody looks after.
func TestAdviceEndsWithItsRemedy(t *testing.T) {
	location := t.TempDir()
	for _, token := range []string{"production", DevToken} {
		synctest.Test(t, func(t *testing.T) {
			var days atomic.Int64
			ms := machines(t, 1)
			ms[0].cfg.InitialClusterToken = token
			ms[0].cfg.WallClock = func() time.Time { return time.Now().AddDate(0, 0, int(days.Load())) }
			startAll(ms)
			n, ctx := ms[0].n, t.Context()
			must := func(_ any, err error) {
				if t.Helper(); err != nil {
					t.Fatal(err)
				}
			}
			overwrite := func() {
				for range 10 {
					must(n.KV().Put(ctx, &pb.PutRequest{Key: []byte("a"), Value: make([]byte, 1000)}))
				}
				time.Sleep(15 * time.Second)
			}
			expect := func(when, backup string, want ...*problem.Kind) {
				t.Helper()
				o, err := n.Admin().Overview(ctx, &pontoonpb.OverviewRequest{})
				must(o, err)
				advised := slices.EqualFunc(o.Advice, want, func(p *pontoonpb.Problem, k *problem.Kind) bool { return p.Kind == k.Name })
				if !advised || len(o.Problems)+len(o.Warnings) > 0 || !strings.Contains(o.Backups.Text, backup) {
					t.Errorf("%s: advice %v, problems %v, warnings %v, backup %q, %v", when, o.Advice, o.Problems, o.Warnings, o.Backups.Text, o.Compaction)
				}
			}
			overwrite()
			expect("at first", "none")
			if token == DevToken {
				days.Add(8)
				expect("in development", "none")
				return
			}
			days.Add(1)
			expect("after a day", "none", problem.HistoryGrows)
			must(n.KV().Compact(ctx, &pb.CompactionRequest{Revision: 2}))
			expect("after a compaction", "none")

			days.Add(7)
			expect("after a week", "none", problem.HistoryGrows, problem.NoBackup)
			must(n.Admin().RetentionSet(ctx, &pontoonpb.RetentionSetRequest{PeriodMs: 3_600_000}))
			must(nil, n.Admin().SnapshotSave(&pontoonpb.SnapshotSaveRequest{Prefix: []byte("a")}, discardedSnapshot{ctx: ctx}))
			expect("with a retention, and a snapshot of a prefix", "none", problem.NoBackup)
			wantError(t, n.Admin().SnapshotSave(&pontoonpb.SnapshotSaveRequest{}, brokenSnapshot{discardedSnapshot{ctx: ctx}}), "closed pipe")
			expect("after a failed snapshot", "none", problem.NoBackup)
			must(nil, n.Admin().SnapshotSave(&pontoonpb.SnapshotSaveRequest{}, discardedSnapshot{ctx: ctx}))
			expect("after a snapshot", "snapshot 1s ago")

			days.Add(8)
			expect("after another week", "snapshot 8d ago", problem.NoBackup)
			must(n.Admin().BackupSchedule(ctx, &pontoonpb.BackupScheduleRequest{Location: location}))
			time.Sleep(10 * time.Second)
			expect("with a schedule", location)
		})
	}
}
