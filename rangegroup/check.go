package rangegroup

import (
	"context"
	"errors"
	"fmt"

	"github.com/pontoon-kv/pontoon/internal/tasks"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	"github.com/pontoon-kv/pontoon/proto/wire"
	"github.com/pontoon-kv/pontoon/rangegroup/internal/registry"
	"github.com/pontoon-kv/pontoon/rangegroup/logentry"
	"github.com/pontoon-kv/pontoon/rangegroup/pipeline"
	"github.com/pontoon-kv/pontoon/rangegroup/unfinished"
	"github.com/pontoon-kv/pontoon/storage"
	"github.com/pontoon-kv/pontoon/storage/rangestats"
	"go.etcd.io/raft/v3/raftpb"
	"go.uber.org/zap"
)

// All replicas of a range hold the same data at the same index of its log. To check that, the leader appends
// an entry that only tells them to take a hash. Each replica pins its state when it applies the entry, and
// reads it in the background. The node that asked for the check collects the hashes (api/admin).
//
// A hash takes as long as the range is large, so it has no deadline. It runs while somebody asks for it, and concurrent
// checks share it: see hashes.go.
//
// A replica that differs from the majority is quarantined: see quarantine.go.

// isCheck reports whether an entry tells the replicas to take a hash.
func isCheck(e *raftpb.Entry) bool {
	return e.GetType() == raftpb.EntryNormal && len(e.GetData()) > 0 && logentry.Kind(e.GetData()[0]) == logentry.Check
}

// isSlowCheck reports whether the entry of a check is for one in the background.
func isSlowCheck(e *raftpb.Entry) bool { return len(e.GetData()) > 1 && e.GetData()[1] == 1 }

// acceptCheck appends the entry of a check, unless it can join one in progress. The answer names the index, before it is
// known whether the entry will be committed.
func (r *Replica) acceptCheck(g group, p *pipeline.Proposal) {
	l, op := r.serving(), p.Op.(*pontoonpb.CheckRequest)
	switch {
	case l == nil:
		r.finish(p, nil, r.notLeader())
		return
	case !l.pipeline.Ready(), l.change != nil, r.handing(l):
		r.finish(p, nil, errNotNow(r.id, "another change is in progress"))
		return
	case op.Generation != uint64(r.desc.Generation):
		r.finish(p, nil, r.wrongRange())
		return
	}
	index := r.checks.join(r.desc.Generation, op.Slowly)
	if index == 0 {
		data := []byte{byte(logentry.Check), 0}
		if op.Slowly {
			data[1] = 1
		}
		var err error
		if index, err = g.Propose(data); err != nil {
			r.finish(p, nil, errNotNow(r.id, err.Error()))
			return
		}
		l.pipeline.Appended(index)
		g.TellCommit(index) // otherwise the followers learn of it only with the next entries
	}
	r.finish(p, &pontoonpb.ChangeReply{Ranges: wire.DescriptorsToProto([]*ids.Descriptor{r.desc}), Index: index}, nil)
}

// takeHash follows the commit of the entry's write batch: the engine has exactly the state of the entry's
// index.
func (r *Replica) takeHash(e *raftpb.Entry) {
	c := r.checks.at(e.GetIndex())
	x, err := r.host.engine.NewExport(r.id)
	if err == nil && x.State.Applied.Index != c.index {
		x.Close()
		err = fmt.Errorf("range %d is at index %d, not %d", r.id, x.State.Applied.Index, c.index)
	}
	if err != nil {
		c.err = err
		close(c.taken)
		return
	}
	ctx := r.host.gc.ctx // ends when the host is closed
	started := ctx.Err() == nil && r.host.replicas.Go(func() {
		defer x.Close()
		c.err = tasks.Protect(func() (err error) { c.sum, err = hash(ctx, r, x, c); return err })
		if p := (*tasks.PanicError)(nil); errors.As(c.err, &p) {
			r.log.Error("failed to hash a replica", zap.Error(p), tasks.Stack(p))
		}
		close(c.taken)
	})
	if !started {
		x.Close()
		c.err = registry.ErrClosed
		close(c.taken)
	}
}

// hashChunkBytes is about how much Export.Hash reads between two pauses.
const hashChunkBytes = 1 << 20

// hash also verifies the replica's statistics, in the same pass. They are not part of the result.
func hash(ctx context.Context, r *Replica, x *storage.Export, c *hashed) (sum uint64, err error) {
	if c.after != nil {
		select {
		case <-c.after:
		case <-ctx.Done():
			return 0, ctx.Err()
		}
	}
	var audit *rangestats.Audit
	if r.stats.table.Load() != nil {
		if audit, err = x.Audit(); err != nil {
			return 0, err
		}
	}
	job := beginScan(r.host.engine.IO, c.slowly)
	sum, err = x.Hash(ctx, func() error { return r.checks.pause(ctx, c, job) })
	if err != nil || audit == nil {
		return sum, err
	}
	if mismatch := audit.Repair(r.stats.table.Load()); mismatch != nil {
		r.host.metrics.statsMismatches.Inc()
		r.log.Error("replica statistics differ from the data; repairing them", zap.Error(mismatch))
		r.host.scanner.add(r, scanSoon)
	}
	r.host.scanner.add(r, scanLater) // for sizes that were estimates
	return sum, nil
}

var errNoHash = errors.New("the replica was restored from a snapshot or reopened since")

// Hash waits for the hash that the local replica takes at an index of the range's log. If ctx ends first, the error is an
// *unfinished.Error, and the hash continues for a few seconds, so that the caller can ask again.
func (h *Host) Hash(ctx context.Context, id ids.RangeID, index uint64) (sum uint64, replica ids.ReplicaID, err error) {
	r := h.replicas.Get(id)
	if r == nil {
		return 0, 0, &ids.WrongRangeError{Range: id}
	}
	if r.quarantined.Load() { // it does not count as a copy, and may never reach the index
		return 0, r.replica, r.errQuarantined()
	}
	if err = r.waits.wait(ctx, index); err == nil {
		c := r.checks.at(index)
		if c == nil {
			return 0, r.replica, errNoHash
		}
		if err = r.checks.wait(ctx, c); err == nil {
			return c.sum, r.replica, c.err
		}
	}
	if ctx.Err() != nil { // catching up with the log is progress too
		err = &unfinished.Error{Progress: 1 + min(r.waits.index.Load(), index) + r.checks.read.Load(), Cause: err}
	}
	return 0, r.replica, err
}
