package job

import (
	"context"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/pontoon-kv/pontoon/backup/archive"
	"github.com/pontoon-kv/pontoon/backup/archive/store/storetest"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
)

// failing has two ranges. The second loses quorum when the first backup reads it.
type failing struct {
	*cluster
	lost, recovered atomic.Bool
}

var lostSpan = ids.Span{Start: ids.UserKey([]byte("m")), End: ids.UserSpace.End}

func (c *failing) unavailable(span ids.Span) bool {
	return c.lost.Load() && !c.recovered.Load() && span.Overlaps(lostSpan)
}

func (c *failing) Locate(_ context.Context, span ids.Span) (out []*ids.Descriptor, _ error) {
	for _, s := range []ids.Span{{Start: ids.UserSpace.Start, End: lostSpan.Start}, lostSpan} {
		if s.Overlaps(span) {
			out = append(out, &ids.Descriptor{Span: s, Replicas: []ids.ReplicaDesc{{Node: 1}}})
		}
	}
	return out, nil
}

func (c *failing) Writers(d *ids.Descriptor) []ids.NodeID {
	if c.unavailable(d.Span) {
		return nil
	}
	return []ids.NodeID{1}
}

func (c *failing) Resolved(_ context.Context, d *ids.Descriptor, _ ids.Revision) (uint64, error) {
	if c.unavailable(d.Span) {
		return 0, &ids.UnavailableError{}
	}
	return 1, nil
}

func (c *failing) Write(
	ctx context.Context, node ids.NodeID, t *pontoonpb.BackupWrite,
) (*pontoonpb.BackupPiece, error) {
	if !lostSpan.Contains(t.Start) {
		return c.cluster.Write(ctx, node, t)
	}
	if c.lost.Store(true); c.unavailable(lostSpan) {
		return nil, &ids.UnavailableError{}
	}
	return &pontoonpb.BackupPiece{From: t.From}, nil
}

func TestQuorumLostDuringBackup(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := &failing{cluster: &cluster{
			a: archive.New(&storetest.Memory{}), began: time.Now(), leader: 1,
			settings: map[string][]byte{}, holds: map[uint64]ids.Revision{},
		}}
		k := c.keeper(1)
		k.cfg.Backup.Cluster, k.cfg.Backup.Nodes = c, c
		ctx, cancel := context.WithCancel(t.Context())
		var wg sync.WaitGroup
		defer wg.Wait()
		defer cancel()
		wg.Go(func() { k.Run(ctx) })
		wantIncomplete := func(after time.Duration, want int) Status {
			t.Helper()
			time.Sleep(after)
			refs, err := c.a.Incomplete().Backups(ctx)
			st := c.status()
			if err != nil || len(refs) != want || !st.Last.Time.IsZero() || !strings.Contains(st.Error, `from "m"`) {
				t.Fatalf("%d incomplete backups, want %d; status %+v: %v", len(refs), want, st, err)
			}
			return st
		}
		c.set(RequestSetting("/b", &Request{ID: 1}))
		if st := wantIncomplete(5*time.Minute, 1); st.Request != 1 || st.RequestError != st.Error {
			t.Errorf("the request did not fail: %+v", st)
		}
		c.set(ScheduleSetting("/b", &Schedule{Since: time.Now(), Every: time.Hour, Full: time.Hour, HoldMax: time.Hour}))
		wantIncomplete(45*time.Minute, 1) // retries make none before the interval is over
		wantIncomplete(30*time.Minute, 2)
		c.recovered.Store(true)
		time.Sleep(retryMax + time.Minute) // a complete backup does not wait for the interval
		if st := c.status(); st.Error != "" || st.Last.Time.IsZero() || st.Incomplete != (Result{}) {
			t.Errorf("after the recovery: %+v", st)
		}
	})
}
