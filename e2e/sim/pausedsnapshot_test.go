package sim

import (
	"context"
	"strings"
	"testing"
	"time"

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

// A node makes one snapshot at a time. A client that pauses keeps its turn only while no other one waits.
func TestPausedSnapshotYields(t *testing.T) {
	const pause = 10 * time.Minute
	bubble(t, func(t *testing.T) {
		c := New(t, Options{Seed: 1, Nodes: 1, Splits: 1})
		mustPut(t, c, 1, Key(0), strings.Repeat("v", 1<<20)) // the file takes several messages
		process := c.Node(1).Process()
		etcdctl := func(until time.Time) error {
			stream := pausingStream[*pb.SnapshotResponse]{ctx: t.Context(), until: until}
			return process.Maintenance().Snapshot(&pb.SnapshotRequest{}, stream)
		}
		pontoon := func(until time.Time) error {
			stream := pausingStream[*pontoonpb.SnapshotSaveResponse]{ctx: t.Context(), until: until}
			return process.Admin().SnapshotSave(&pontoonpb.SnapshotSaveRequest{}, stream)
		}
		for i, save := range []func(until time.Time) error{etcdctl, pontoon} {
			if err := save(time.Now().Add(pause)); err != nil {
				t.Errorf("client %d paused alone: %v", i, err)
			}

			paused := make(chan error)
			go func() { paused <- save(time.Now().Add(pause)) }()
			time.Sleep(time.Second)
			begun := time.Now()
			c.must(save(begun))
			if took := time.Since(begun); took > 15*time.Second {
				t.Errorf("client %d waited %v for a paused one", i, took)
			}
			if err := <-paused; status.Code(err) != codes.ResourceExhausted {
				t.Errorf("client %d paused before another: got %v, want ResourceExhausted", i, err)
			}
		}
	})
}
