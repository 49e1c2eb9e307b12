package node

import (
	"context"
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/pontoon-kv/pontoon/internal/clock"
	"github.com/pontoon-kv/pontoon/internal/threshold"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
)

// withSlowCopies starts a cluster with slow snapshots, in which only a copy keeps more than a second of a busy log.
func withSlowCopies(t *testing.T, zones string) *operated {
	threshold.Set("raftlog.lagBytes", 256)
	threshold.Set("raftlog.missedPercent", 0)
	t.Cleanup(threshold.Reset)
	return operate(t, zones, func(c *Config) {
		c.SnapshotBytesPerSecond, c.Balance.Paused = 1<<20, map[string]bool{"replicas": true, "hot": true}
	})
}

// fill writes 16 MiB, which take 16 s to copy.
func (o *operated) fill() {
	random := rand.NewChaCha8([32]byte{})
	for i := range 64 {
		value := make([]byte, 256<<10)
		_, _ = random.Read(value)
		checked(o.node().KV().Put(o.ctx, &pb.PutRequest{Key: fmt.Append(nil, "k", i), Value: value}))
	}
}

// keepWriting writes until stop is called.
func (o *operated) keepWriting() (stop func()) {
	ctx, cancel := context.WithCancel(o.ctx)
	var writer sync.WaitGroup
	writer.Go(func() {
		for clock.Sleep(ctx, 200*time.Millisecond) {
			_, _ = o.node().KV().Put(ctx, &pb.PutRequest{Key: []byte("k"), Value: make([]byte, 8<<10)})
		}
	})
	return func() { cancel(); writer.Wait() }
}

// stuckCopy reports whether the status names a copy that cannot end, with some text in its description or remedy.
func (o *operated) stuckCopy(text string) bool {
	return slices.ContainsFunc(checked(o.admin().Overview(o.ctx, &pontoonpb.OverviewRequest{})).Problems, func(p *pontoonpb.Problem) bool {
		return p.Kind == "copy-stuck" && strings.Contains(p.Text+p.Remedy, text)
	})
}

// TestMoveUnderWritesTakesOneSnapshot moves a replica while colocation wants another leader.
func TestMoveUnderWritesTakesOneSnapshot(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		o := withSlowCopies(t, "aaaa")
		o.fill()
		defer o.keepWriting()()
		id := o.at("k").Range.Id
		on, off := o.nodesOf("k")
		others := slices.DeleteFunc(on, func(n uint64) bool { return n == uint64(o.node().Sequencer()) })
		checked(o.admin().RangeTransfer(o.ctx, &pontoonpb.RangeTransferRequest{RangeId: id, To: others[0]}))
		time.Sleep(3 * time.Second) // colocation takes it back after 10 s
		checked(o.admin().RangeMove(o.ctx, &pontoonpb.RangeMoveRequest{RangeId: id, From: others[1], To: off[0]}))
		var done uint64
		o.await("the replica has moved", 30*time.Second, func() bool {
			for _, s := range checked(o.admin().Plan(o.ctx, &pontoonpb.PlanQuery{})).UnderWay {
				if s.TotalBytes > 0 && s.DoneBytes < done {
					t.Fatalf("the copy has started over after %d bytes", done)
				}
				done = max(done, s.DoneBytes)
			}
			on, _ := o.nodesOf("k")
			return !slices.Contains(on, others[1])
		})
		if done < 8<<20 || o.stuckCopy("") {
			t.Errorf("the plan has shown only %d bytes, or the status has a problem", done)
		}
	})
}

func TestCopyWithoutSpaceForItsLogIsReported(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		o := withSlowCopies(t, "aaaa")
		o.fill()
		threshold.Set("raftlog.spareBytesMax", 128<<10)
		stop := o.keepWriting()
		defer stop()
		on, off := o.nodesOf("k")
		move := checked(o.admin().RangeMove(o.ctx, &pontoonpb.RangeMoveRequest{RangeId: o.at("k").Range.Id, From: on[0], To: off[0]}))
		o.await("the status names the copy", 20*time.Second, func() bool { return o.stuckCopy("--snapshot-rate") })
		stop()
		o.awaitJob(move)
		o.await("the problem is gone", 5*time.Second, func() bool { return !o.stuckCopy("") })
	})
}

// TestLaggingVoterWithoutSpaceIsReplaced: its disk has space for the range, but not for two copies of it.
func TestLaggingVoterWithoutSpaceIsReplaced(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var free atomic.Uint64
		o := withSlowCopies(t, "abc")
		defer o.keepWriting()()
		lagging := o.ms[slices.IndexFunc(o.ms, func(m *machine) bool { return m.n != o.node() && m.n.ID() != o.node().Sequencer() })]
		node := uint64(lagging.n.ID())
		lagging.stop()
		o.fill()
		for _, m := range o.ms {
			if m != lagging {
				noError(t, m.n.data.Flush())
			}
		}
		time.Sleep(5 * time.Second)
		free.Store(12 << 20)
		lagging.cfg.DiskFree = func() (uint64, uint64, error) { return free.Load(), 40 << 20, nil }
		lagging.start()
		o.await("the status names the copy", 30*time.Second, func() bool { return o.stuckCopy("too little disk space") })
		o.await("the replica is removed", 90*time.Second, func() bool { on, _ := o.nodesOf("k"); return !slices.Contains(on, node) })
		free.Add(16 << 20)
		o.await("the node has a voter again", time.Minute, func() bool {
			return slices.ContainsFunc(o.at("k").Range.Replicas, func(r *pontoonpb.ReplicaDescriptor) bool { return r.Node == node && !r.Learner })
		})
		o.await("the problem is gone", 5*time.Second, func() bool { return !o.stuckCopy("") })
	})
}
