package claimfile

import (
	"bytes"
	"context"
	"errors"
	"slices"
	"sort"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/pontoon-kv/pontoon/internal/clock"
	"github.com/pontoon-kv/pontoon/multiraft"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	"github.com/pontoon-kv/pontoon/rangegroup"
	"go.uber.org/zap"
)

const (
	// The pause between rounds grows with the replicas, so that their cost per second is bounded.
	pauseMin        = 250 * time.Millisecond
	pausePerReplica = time.Millisecond
	// While the revision stands still, one in idleEvery rounds looks for new replicas, which have no claim yet.
	idleEvery = 16
	// batchMax limits the leaders that register at once after a failover of the sequencer.
	batchMax = 64
	// filesKept is how many starts keep their files. A start that never reaches the sequencer writes no file.
	filesKept = 8
)

// Recorder keeps the file of a running node up to date. In an idle cluster, it sends and writes nothing.
type Recorder struct {
	FS          vfs.FS
	Dir         string // of the engine
	Incarnation uint64
	Ranges      *rangegroup.Host
	Sequencer   rangegroup.Sequencer
	Logger      *zap.Logger
	// AskLeaders requests claims from the leaders of ranges, without waiting. The local replicas keep them.
	AskLeaders func([]*ids.Descriptor)

	followers followers
	file      File
	written   []byte
}

// Run records claims until ctx ends.
func (r *Recorder) Run(ctx context.Context) {
	var done ids.Revision // all replicas had claimed this revision in the last round
	failing := false
	for round := 0; clock.Rest(ctx, pauseMin+time.Duration(len(r.file.Claims))*pausePerReplica); round++ {
		epoch, current := r.Sequencer.Known(), r.Sequencer.Current()
		if epoch == 0 || current == done && round%idleEvery != 0 {
			continue
		}
		behind := slices.DeleteFunc(r.Ranges.Statuses(), func(s rangegroup.Status) bool {
			return !ids.UserSpace.Covers(s.Descriptor.Span) || s.Resolved == current
		})
		r.AskLeaders(r.followers.due(behind, current))
		r.confirm(ctx, behind)
		err := r.write(epoch, r.collect())
		if err != nil && !failing {
			r.Logger.Warn("failed to record claims; a salvage of volume snapshots would go back further", zap.Error(err))
		}
		if done, failing = 0, err != nil; len(behind) == 0 && !failing {
			done = current
		}
	}
}

// confirm asks the leaders among some local replicas for claims. That wakes no sleeping range.
func (r *Recorder) confirm(ctx context.Context, replicas []rangegroup.Status) {
	var items []*pontoonpb.ConfirmItem
	for _, s := range replicas {
		if d := s.Descriptor; s.Raft.Role == multiraft.Leader {
			items = append(items, &pontoonpb.ConfirmItem{RangeId: uint64(d.ID), Generation: uint64(d.Generation)})
		}
	}
	for batch := range slices.Chunk(items, batchMax) {
		ended := make(chan struct{}, len(batch))
		// The replicas keep their claims. One that fails keeps an older one, until the next round.
		r.Ranges.ConfirmAllLocal(batch, true, func(int, rangegroup.Claim, error) { ended <- struct{}{} })
		for range batch {
			select {
			case <-ended:
			case <-ctx.Done():
				return
			}
		}
	}
}

// collect returns the newest claims of the local replicas of user keys, in key order.
func (r *Recorder) collect() (out []Claim) {
	for _, listed := range r.Ranges.Statuses() {
		c, ok := r.Ranges.LocalClaim(listed.Descriptor.ID)
		s, here := r.Ranges.Status(listed.Descriptor.ID) // after the claim, so that it has all writes which that covers
		if d := s.Descriptor; ok && here && c.Generation <= d.Generation && ids.UserSpace.Covers(d.Span) {
			out = append(out, r.file.best(Claim{
				Range: d.ID, Generation: d.Generation, Index: c.Index, Span: d.Span, Revision: c.Revision, Last: s.MaxRevision,
			}))
		}
	}
	slices.SortFunc(out, func(a, b Claim) int { return bytes.Compare(a.Span.Start, b.Span.Start) })
	return out
}

// best returns c, or the file's claim for the same keys if that is higher. A range that was just split off has only a
// claim of its last write.
func (f *File) best(c Claim) Claim {
	i := sort.Search(len(f.Claims), func(i int) bool { return bytes.Compare(f.Claims[i].Span.Start, c.Span.Start) > 0 })
	if i == 0 || !f.Claims[i-1].Span.Covers(c.Span) || f.Claims[i-1].Revision <= c.Revision {
		return c
	}
	old := f.Claims[i-1]
	old.Span = c.Span
	return old
}

// write overwrites the file in place, because some file systems flush a file that is renamed or truncated.
func (r *Recorder) write(epoch uint64, claims []Claim) error {
	if r.file.FirstEpoch == 0 {
		if err := r.prune(); err != nil {
			return err
		}
		r.file = File{Incarnation: r.Incarnation, FirstEpoch: epoch}
	}
	r.file.LastEpoch, r.file.Claims = epoch, claims
	data := r.file.encode()
	if bytes.Equal(data, r.written) {
		return nil
	}
	out, err := r.FS.OpenReadWrite(path(r.FS, r.Dir, r.Incarnation), vfs.WriteCategoryUnspecified)
	if err != nil {
		return err
	}
	_, err = out.WriteAt(data, 0)
	if err = errors.Join(err, out.Close()); err == nil {
		r.written = data
	}
	return err
}

// prune makes room for this start's file.
func (r *Recorder) prune() error {
	all, err := list(r.FS, r.Dir)
	for ; err == nil && len(all) >= filesKept; all = all[1:] {
		err = r.FS.Remove(path(r.FS, r.Dir, all[0]))
	}
	return err
}
