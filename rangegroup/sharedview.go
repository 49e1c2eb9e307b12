package rangegroup

import (
	"context"
	"slices"

	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/rangegroup/eval"
	"github.com/pontoon-kv/pontoon/storage"
)

// Reader reads the local replicas, as Host.Read does.
type Reader interface {
	Read(ctx context.Context, id ids.RangeID, span ids.Span, at ids.Revision, q eval.Query) (eval.Part, error)
}

// LogPosition is an index in the log of a range.
type LogPosition struct {
	Range ids.RangeID
	Index uint64
}

// ReadTogether calls f with a Reader whose reads of single keys share one view of the engine. Opening a view and its
// tables costs more than finding a cached key. needed has the indexes of the reads' claims. f must not block, or keep
// the Reader.
func (h *Host) ReadTogether(needed []LogPosition, f func(Reader)) {
	v := &sharedView{host: h, replicas: make([]viewedReplica, len(needed))}
	for i, at := range needed {
		v.replicas[i] = h.viewed(at)
	}
	defer v.close()
	f(v)
}

// sharedView is a view, and the state of the replicas before it was pinned.
type sharedView struct {
	host     *Host
	view     *storage.View // pinned by the first read; the batches that a shutdown fails must not touch the engine
	replicas []viewedReplica
}

type viewedReplica struct {
	id      ids.RangeID
	replica *Replica
	state   *shared // nil if the view may lack entries that the reads need
}

func (h *Host) viewed(at LogPosition) viewedReplica {
	v := viewedReplica{id: at.Range, replica: h.replicas.Get(at.Range)}
	if v.replica == nil || v.replica.waits.index.Load() < at.Index {
		return v
	}
	if s := v.replica.shared.Load(); !s.replaced {
		v.state = s
	}
	return v
}

// Read implements Reader. If the replica was not ready before the view was pinned, or has changed its span or its data
// since, the read gets a view of its own.
func (v *sharedView) Read(ctx context.Context, id ids.RangeID, span ids.Span, at ids.Revision, q eval.Query) (eval.Part, error) {
	r := v.host.replicas.Get(id)
	listed := slices.ContainsFunc(v.replicas, func(x viewedReplica) bool { return x.id == id })
	outdated := slices.ContainsFunc(v.replicas, func(x viewedReplica) bool {
		return x.id == id && (r == nil || x.replica != r || x.state != r.shared.Load())
	})
	if !listed || outdated {
		return v.host.Read(ctx, id, span, at, q)
	}
	if v.view == nil {
		v.view = v.host.engine.View()
	}
	return v.host.read(ctx, r, v.view, span, at, q)
}

func (v *sharedView) close() {
	if v.view != nil {
		v.view.Close()
	}
}
