package rangegroup

import (
	"sync/atomic"

	"github.com/pontoon-kv/pontoon/internal/flow/diskread"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/rangegroup/logentry"
	"github.com/pontoon-kv/pontoon/storage"
	"go.etcd.io/raft/v3/raftpb"
)

// warmup postpones the few entries that read the engine when they are applied, until their blocks are cached. Meanwhile
// the worker sends heartbeats and serves other ranges. It repeats the reads and handles their errors.
type warmup struct {
	started uint64 // the last index whose reads have begun; owned by the worker
	reading atomic.Bool
}

// waits reports whether entries that are applied together have to wait. If so, the replica is scheduled later.
func (w *warmup) waits(r *Replica, entries []*raftpb.Entry) bool {
	first, disk := entries[0], r.host.pipelines.Disk
	if first.GetIndex() == w.started || w.reading.Load() {
		return w.reading.Load()
	}
	if !disk.Cold() {
		return false
	}
	var deletes []storage.SpanDelete
	if deletesSpans(first) {
		h, _, _ := logentry.Decode(first.GetData()) // deletesSpans has decoded it
		deletes = h.Deletes
	}
	// A leader loads its locks and leases when it takes over, and after a split or merge.
	l, span := r.lead, r.desc.Span
	loads := l != nil && l.pipeline != nil && entries[len(entries)-1].GetTerm() == l.term &&
		(!l.pipeline.Ready() || l.change != nil && l.change.moves && l.change.index == first.GetIndex())
	if !loads && len(deletes) == 0 && !hasStaged(first) {
		return false
	}
	read := func(int) {
		view := r.host.engine.View()
		defer view.Close()
		for _, d := range deletes {
			view.WarmDelete(d)
		}
		if hasStaged(first) {
			_, _, _ = logentry.Expand(first.GetData(), (&stagedReader{view: view}).load)
		}
		if loads {
			warmLeaderState(view, span)
		}
	}
	w.started = first.GetIndex()
	w.reading.Store(true)
	done := func() {
		w.reading.Store(false)
		r.schedule()
	}
	if !disk.Go(diskread.Flow{Range: r.id, Class: diskread.Replication}, 1, read, done) {
		done()
	}
	return w.reading.Load()
}

func warmLeaderState(view *storage.View, span ids.Span) {
	for kind := byte(1); kind <= storage.KeyedKindMax; kind++ {
		_ = view.ScanKeyed(kind, span, func(_, _, _ []byte) bool { return true })
	}
	_ = view.ScanSystem(span, func(_, _ []byte) bool { return true })
}
