package router

import (
	"context"
	"fmt"
	"time"

	"github.com/pontoon-kv/pontoon/internal/flow/budget"
	"github.com/pontoon-kv/pontoon/internal/flow/diskread"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/rangegroup/eval"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
)

// Cached keys are cheapest to read in series, on the goroutine that needs them. While the disk is cold, reads of single
// keys go through the node's pool instead, which overlaps them and lets ranges take turns. A range with too long a
// backlog rejects them. Scans do not use the pool: the memory budget limits them.

var (
	errOverloaded       = rpctypes.ErrGRPCRequestTooManyRequests
	errCongested  error = &ids.UnavailableError{Reason: "the read would delay its batch"}
)

// Disk returns Deps.Disk.
func (c *Client) Disk() diskread.Gate { return c.disk }

func getsOf(id ids.RangeID) diskread.Flow { return diskread.Flow{Range: id, Class: diskread.Gets} }

// overloaded reports whether a range has to reject a read. Waiting reads hold memory of a class, and must leave some for
// ranges without a backlog.
func overloaded(disk diskread.Gate, memory *budget.Broker, class budget.Class, id ids.RangeID) bool {
	return disk.Congested(getsOf(id)) && (disk.Overloaded(getsOf(id)) || !memory.Has(class, memory.Most(class)/4))
}

// waitsForDisk reports whether a part should overlap with others.
func (c *Client) waitsForDisk(p *part) bool { return p.small() && c.disk.Cold() }

// readReplica is Ranges.Read, through the pool or a scan slot. class is that of the caller's memory, and begun is
// when its request started.
func (c *Client) readReplica(
	ctx context.Context, begun time.Time, class budget.Class, id ids.RangeID, span ids.Span, at ids.Revision, q eval.Query,
) (part eval.Part, err error) {
	switch cold, single := c.disk.Cold(), span.Single(); {
	case !cold && !single:
		if err := c.scans.run(ctx, begun, func() { part, err = c.ranges.Read(ctx, id, span, at, q) }); err != nil {
			return part, err
		}
		return part, err
	case !cold || !single:
		return c.ranges.Read(ctx, id, span, at, q)
	}
	if overloaded(c.disk, c.memory, class, id) {
		return eval.Part{}, errOverloaded
	}
	r := &keyRead{id: id, span: span, at: at, q: q}
	done := make(chan struct{})
	if !c.disk.Go(getsOf(id), 1, func(int) { r.run(ctx, c.ranges) }, func() { close(done) }) {
		return eval.Part{}, errClosed
	}
	<-done
	return r.part, r.err
}

// keyRead is the read of one key in the pool.
type keyRead struct {
	id   ids.RangeID
	span ids.Span
	at   ids.Revision
	q    eval.Query

	part eval.Part
	err  error
}

func (r *keyRead) run(ctx context.Context, ranges Ranges) {
	defer func() {
		if p := recover(); p != nil { // as on the request's own goroutine, it fails only the request
			r.err = fmt.Errorf("%w: %v", errPanicked, p)
		}
	}()
	if r.err = ctx.Err(); r.err == nil {
		r.part, r.err = ranges.Read(ctx, r.id, r.span, r.at, r.q)
	}
}

// batchedWaitMax is how long the get of another node may wait for the pool, while the reply to its whole batch waits for it.
// That is two rounds of reads on a saturated disk.
const batchedWaitMax = 10 * time.Millisecond

// readCold hands the gets of a batch to the pool.
func (gr *getRunner) readCold(b *batch, gets []*Get, applied time.Time) {
	queued := time.Now()
	for same := range groupGets(gets) {
		read := func(i int) {
			if g := same[i]; g.route == nil && time.Since(queued) > batchedWaitMax {
				g.fail(errCongested)
			} else {
				gr.serve(gr.ranges, b, g, applied)
			}
		}
		switch flow := getsOf(same[0].of.id); {
		case same[0].route == nil && gr.disk.Congested(flow):
			failGets(same, errCongested) // the other node repeats them in separate calls
		case overloaded(gr.disk, gr.memory, budget.Reads, flow.Range):
			failGets(same, errOverloaded)
		case !gr.disk.Go(flow, len(same), read, nil):
			failGets(same, errClosed)
		}
	}
}
