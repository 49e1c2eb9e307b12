package rangegroup

import (
	"context"
	"time"

	"github.com/pontoon-kv/pontoon/rangegroup/pipeline"
)

// Held describes the locks of a transaction in one range.
type Held = pipeline.Held

// Held returns the transactions over several ranges that have held locks for at least some time, in the
// ranges that this node leads. silent counts the ranges that do not answer before ctx ends, because their
// workers are busy or stuck.
func (h *Host) Held(ctx context.Context, least time.Duration) (held []Held, silent int) {
	var led []*Replica
	for _, r := range h.replicas.All() {
		// A range does not sleep while a transaction holds locks there.
		if st := r.raft(); !st.Asleep && r.leaderNode(st) == h.cfg.Node {
			led = append(led, r)
		}
	}
	answers := make(chan []Held, len(led)) // so that no worker waits
	for _, r := range led {
		turn, ok := r.inbox.push(event{run: func(r *Replica) {
			if l := r.serving(); l != nil {
				answers <- l.pipeline.Held(least)
			} else {
				answers <- nil
			}
		}})
		if !ok {
			answers <- nil // the replica is closed
		}
		if turn {
			r.schedule()
		}
	}
	for n := range led {
		select {
		case some := <-answers:
			held = append(held, some...)
		case <-ctx.Done():
			return held, len(led) - n
		}
	}
	return held, 0
}
