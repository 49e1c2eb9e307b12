package sim

import (
	"context"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/pontoon-kv/pontoon/cmd/pontoon/node"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
)

// pausingStream is a client that reads nothing until a time.
type pausingStream[M any] struct {
	grpc.ServerStream
	ctx   context.Context
	until time.Time
}

func (s pausingStream[M]) Context() context.Context { return s.ctx }

func (s pausingStream[M]) Send(M) error {
	time.Sleep(time.Until(s.until))
	return nil
}

// savers returns a function for each API that saves a snapshot of node 1. Its client reads nothing until a time.
func savers(t *testing.T, c *Cluster) []func(until time.Time) error {
	process := c.Node(1).Process()
	etcdctl := func(until time.Time) error {
		stream := pausingStream[*pb.SnapshotResponse]{ctx: t.Context(), until: until}
		return process.Maintenance().Snapshot(&pb.SnapshotRequest{}, stream)
	}
	pontoon := func(until time.Time) error {
		stream := pausingStream[*pontoonpb.SnapshotSaveResponse]{ctx: t.Context(), until: until}
		return process.Admin().SnapshotSave(&pontoonpb.SnapshotSaveRequest{}, stream)
	}
	return []func(time.Time) error{etcdctl, pontoon}
}

// A client that pauses delays no other, and loses its download only if another one needs its place.
func TestPausedSnapshotYields(t *testing.T) {
	const pause, downloadsMax = 10 * time.Minute, 8
	bubble(t, func(t *testing.T) {
		c := New(t, Options{Seed: 1, Nodes: 1, Splits: 1})
		mustPut(t, c, 1, Key(0), strings.Repeat("v", 1<<20)) // the file takes several messages
		for i, save := range savers(t, c) {
			for _, clients := range []int{1, downloadsMax} {
				paused := make(chan error, clients)
				for range clients {
					go func() { paused <- save(time.Now().Add(pause)) }()
					time.Sleep(time.Second)
				}
				begun := time.Now()
				c.must(save(begun))
				took, aborted := time.Since(begun), 0
				for range clients {
					if err := <-paused; status.Code(err) == codes.ResourceExhausted {
						aborted++
					} else {
						c.must(err)
					}
				}
				if clients == 1 && (took > time.Second || aborted > 0) || clients > 1 && (took > 15*time.Second || aborted == 0) {
					t.Errorf("API %d: beside %d paused clients, a snapshot took %v, and aborted %d", i, clients, took, aborted)
				}
			}
		}
	})
}

// The files of a paused download are removed when the disk fills up, although its client is still blocked.
func TestPausedSnapshotLeavesDisk(t *testing.T) {
	const disk = 1 << 30
	bubble(t, func(t *testing.T) {
		var free atomic.Uint64
		free.Store(disk)
		c := New(t, Options{Seed: 1, Nodes: 1, Splits: 1, Configure: func(_ int, cfg *node.Config) {
			cfg.DiskFree = func() (uint64, uint64, error) { return free.Load(), disk, nil }
		}})
		for range 10 { // too much to stay in memory
			mustPut(t, c, 1, Key(0), strings.Repeat("v", 1<<20))
		}
		cfg := c.Node(1).Process().BackupConfig()
		for i, save := range savers(t, c) {
			paused := make(chan error, 1)
			go func() { paused <- save(time.Now().Add(time.Minute)) }()
			expect := func(want int) {
				t.Helper()
				time.Sleep(10 * time.Second)
				if sets, err := cfg.FS.List(cfg.Dir); len(sets) != want || err != nil {
					t.Errorf("API %d: with %d bytes free, the node has the snapshots %v: %v", i, free.Load(), sets, err)
				}
			}
			expect(1)
			free.Store(disk / 10)
			expect(0)
			if err := <-paused; status.Code(err) != codes.ResourceExhausted {
				t.Errorf("API %d: got %v, want ResourceExhausted", i, err)
			}
			free.Store(disk)
		}
	})
}
