package rangegroup

import (
	"context"
	"time"

	"github.com/pontoon-kv/pontoon/internal/clock"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
)

const (
	// An operator waits for the samples. Sampling ends after proposeWindow, when there are proposeSamples, or after
	// proposeIdle without a request.
	proposeWindow  = 3 * time.Second
	proposeIdle    = time.Second
	proposeSamples = samplesDense / 2
	proposePoll    = 50 * time.Millisecond
	// proposeStretches is the resolution of the middle of a small range.
	proposeStretches = 64
)

// ProposeSplit returns the keys that halve the current load of a local replica and, on the leader, its size. It samples
// requests for up to three seconds.
func (h *Host) ProposeSplit(ctx context.Context, id ids.RangeID) (*pontoonpb.SplitProposal, error) {
	r := h.replicas.Get(id)
	if r == nil {
		return nil, &ids.WrongRangeError{Range: id}
	}
	p, err := h.proposeByLoad(ctx, id)
	if err != nil {
		return nil, err
	}
	if st, ok := h.Status(id); ok && st.Leader == h.cfg.Node {
		p.BySize, err = h.middle(id, r.shared.Load().desc.Span)
	}
	return p, err
}

func (h *Host) proposeByLoad(ctx context.Context, id ids.RangeID) (*pontoonpb.SplitProposal, error) {
	requests := func() int64 {
		st, _ := h.Status(id)
		return st.Writes + st.Reads
	}
	l, began, before := h.LoadSampler(id), time.Now(), requests()
	// The usual samples may be arbitrarily old. Dense ones are recent, and belong to the agent or to another proposal.
	if l.samples.densePeriod.Load() == 0 {
		l.Restart(1)
		defer l.samples.endDense()
	}
	served := int64(0)
	for window := proposeIdle; time.Since(began) < window && served < proposeSamples; {
		if !clock.Sleep(ctx, proposePoll) {
			return nil, ctx.Err()
		}
		if served = requests() - before; served > 0 {
			window = proposeWindow
		}
	}
	d := l.Divide(2)
	p := &pontoonpb.SplitProposal{Requests: float64(max(served, 0)) / time.Since(began).Seconds(), Obstacle: d.Obstacle}
	if len(d.Keys) > 0 {
		p.ByLoad = d.Keys[0]
	}
	return p, nil
}

// endDense returns from sampling every request to the usual sampling, unless the agent has set its own period meanwhile.
func (s *samples) endDense() {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.densePeriod.CompareAndSwap(1, 0) {
		s.recent = s.recent[max(len(s.recent)-samplesUsual, 0):]
	}
}

// middle is FindSplitKey for a range of any size. FindSplitKey is too coarse for a range of only a few stretches,
// which is never split automatically, so middle scans such a range.
func (h *Host) middle(id ids.RangeID, span ids.Span) ([]byte, error) {
	p, err := h.FindSplitKey(id)
	if err != nil || p.Bytes >= proposeStretches*stretchLeast || ids.SystemSpan.Covers(span) {
		return p.Middle, err
	}
	view := h.engine.View()
	defer view.Close()
	finder := splitKeyFinder{stretch: p.Bytes/proposeStretches + 1}
	err = view.VersionSizes(span, func(key []byte, all, _ int) bool {
		finder.add(key, all)
		return true
	})
	return finder.middle(), err
}
