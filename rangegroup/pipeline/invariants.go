package pipeline

import (
	"cmp"
	"fmt"
	"slices"

	"github.com/pontoon-kv/pontoon/internal/invariants"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/rangegroup/eval"
	"github.com/pontoon-kv/pontoon/rangegroup/internal/overlay"
)

// checkPipeline checks the overlay and the lock table between two calls of the owner. Large ones are sampled.
func checkPipeline(pl *Pipeline) (err error) {
	size := pl.overlay.Len()
	for _, b := range pl.batches {
		size += len(b.items)
	}
	if invariants.Sample(size) {
		err = checkOverlay(&pl.overlay, pl.batches)
	}
	if err == nil && invariants.Sample(pl.txns.CheckCost()) {
		err = pl.txns.Check(slices.ContainsFunc(pl.queue.items, func(p *Proposal) bool { return p.request.Waited() }))
	}
	if err != nil {
		return fmt.Errorf("range %d: %w", pl.id, err)
	}
	return nil
}

// checkOverlay checks the overlay against the batches, and that appended writes have their final revisions.
func checkOverlay(o *overlay.Overlay, batches []*batch) error {
	var unnumbered error
	err := o.Check(func(yield func(*eval.Write, int64) bool) {
		for _, b := range slices.Backward(batches) {
			for _, it := range slices.Backward(b.items) {
				for _, w := range slices.Backward(it.overlaid()) {
					if b.appended && (eval.IsPending(w.Version.Mod) || eval.IsPending(w.Version.Create)) {
						unnumbered = fmt.Errorf("the appended write of %s has a provisional revision", ids.KeyString(w.Key))
					}
					if !yield(&w, it.seq) {
						return
					}
				}
			}
		}
	})
	return cmp.Or(unnumbered, err)
}
