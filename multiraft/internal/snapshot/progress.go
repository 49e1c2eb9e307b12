package snapshot

import (
	"cmp"
	"slices"
	"sync"
	"time"

	"github.com/pontoon-kv/pontoon/proto/ids"
)

// Transfer is the progress of a snapshot that is being sent.
type Transfer struct {
	Range ids.RangeID
	To    ids.NodeID
	// Total is an estimate. 0 means that it is unknown.
	Done, Total int64
	Since       time.Time
}

// progress tracks the snapshots that are being sent.
type progress struct {
	mu sync.Mutex
	by map[uint64]*Transfer // by session; guarded by mu
	// ratio is the actual size of past snapshots over the engine's estimates, which are of compressed data.
	ratio float64 // guarded by mu; 0: unknown
}

func (p *progress) begin(session uint64, r ids.RangeID, to ids.NodeID, estimate uint64) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.by == nil {
		p.by = map[uint64]*Transfer{}
	}
	p.by[session] = &Transfer{
		Range: r,
		To:    to,
		Total: int64(float64(estimate) * cmp.Or(p.ratio, 1)),
		Since: time.Now(),
	}
}

func (p *progress) add(session uint64, bytes int) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if s := p.by[session]; s != nil {
		s.Done += int64(bytes)
	}
}

// end forgets a snapshot. If it was complete, its size calibrates later estimates.
func (p *progress) end(session uint64, estimate uint64, whole bool) {
	const least = 1 << 20 // smaller ones are mostly in memtables, which the estimate leaves out
	p.mu.Lock()
	defer p.mu.Unlock()
	if s := p.by[session]; whole && s != nil && estimate >= least {
		ratio := float64(s.Done) / float64(estimate)
		p.ratio = (cmp.Or(p.ratio, ratio) + ratio) / 2
	}
	delete(p.by, session)
}

func (p *progress) list() []Transfer {
	p.mu.Lock()
	defer p.mu.Unlock()
	out := make([]Transfer, 0, len(p.by))
	for _, s := range p.by {
		c := *s
		if c.Total > 0 {
			c.Total = max(c.Total, c.Done)
		}
		out = append(out, c)
	}
	slices.SortFunc(out, func(a, b Transfer) int { return cmp.Or(cmp.Compare(a.Range, b.Range), cmp.Compare(a.To, b.To)) })
	return out
}
