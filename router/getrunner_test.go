package router

import (
	"context"
	"testing"
	"testing/synctest"
	"time"

	"github.com/pontoon-kv/pontoon/internal/tasks"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/rangegroup"
	"github.com/pontoon-kv/pontoon/rangegroup/eval"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
)

// stalledReplicas are empty replicas. That of one range never applies anything.
type stalledReplicas struct {
	Ranges
	stalled ids.RangeID
}

func (s stalledReplicas) WaitApplied(ctx context.Context, id ids.RangeID, _ uint64) error {
	if id != s.stalled {
		return nil
	}
	<-ctx.Done()
	return ctx.Err()
}

func (r stalledReplicas) ReadTogether(_ []rangegroup.LogPosition, f func(rangegroup.Reader)) { f(r) }

func (stalledReplicas) Read(context.Context, ids.RangeID, ids.Span, ids.Revision, eval.Query) (eval.Part, error) {
	return eval.Part{}, nil
}

// A stalled replica fails its own Get, and does not delay the other one in the batch.
func TestGetRunnerSkipsStalledReplica(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const stalled, healthy = 3, 4
		gr := &getRunner{
			ranges: stalledReplicas{stalled: stalled}, tasks: tasks.New(8), electionTimeout: time.Second,
			exposed: &exposed{cache: newCache(1)}, seen: &watermarks{}, requests: &requestLog{threshold: time.Hour},
		}
		defer gr.tasks.Close()
		begun := time.Now()
		b := &batch{errs: make([]error, 2), claims: []rangegroup.Claim{{Revision: 20}, {Revision: 10, Floor: 5}}}
		responses := make(chan *pb.RangeResponse, 2)
		for _, id := range []ids.RangeID{stalled, healthy} {
			g := &Get{
				ctx: t.Context(), req: &pb.RangeRequest{Key: []byte("k")}, of: confirmItem{id: id}, begun: begun,
				route: &Route{desc: &ids.Descriptor{ID: id}}, Done: func(resp *pb.RangeResponse) { responses <- resp },
			}
			g.item = b.add(g.of)
			b.gets = append(b.gets, g)
		}
		gr.readGets(b, nil)
		if resp := <-responses; resp.GetHeader().GetRevision() != 10 || time.Since(begun) != 0 {
			t.Errorf("healthy replica: %v after %v", resp, time.Since(begun))
		}
		if resp := <-responses; resp != nil || time.Since(begun) != ReplicaTimeout {
			t.Errorf("stalled replica: %v after %v", resp, time.Since(begun))
		}
		if rev, floor := gr.seen.revision.Load(), gr.seen.floor.Load(); rev != 10 || floor != 5 {
			t.Errorf("clients have seen revision %d and floor %d, want 10 and 5", rev, floor)
		}
	})
}
