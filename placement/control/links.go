package control

import (
	"bytes"
	"sync"
	"time"

	"github.com/pontoon-kv/pontoon/internal/observe/crossing"
	"github.com/pontoon-kv/pontoon/placement/balancer"
	"github.com/pontoon-kv/pontoon/placement/balancer/link"
	"github.com/pontoon-kv/pontoon/placement/catalog"
	"github.com/pontoon-kv/pontoon/placement/setting"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	"go.uber.org/zap"
)

// links is the placement leader's state for finding linked keys; see package link. It has a lock of its own, so that a
// review holds up no reports.
type links struct {
	// mu may be locked while reports.mu is held.
	mu      sync.Mutex
	samples []crossing.Sample // guarded by mu: reported since the last review, at most pendingSamplesMax
	finder  *link.Finder      // guarded by mu, but only the planner's goroutine calls it; nil before the first review
	found   link.Findings     // guarded by mu: the result of the last review
}

// pendingSamplesMax is reached only by hundreds of busy nodes, or while no plans are made.
const pendingSamplesMax = 4096

func (l *links) forget() {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.samples = nil
	l.finder = nil
	l.found = link.Findings{}
}

// take keeps the samples of a node's report for the next review.
func (l *links) take(reported []*pontoonpb.WriteSample) {
	l.mu.Lock()
	defer l.mu.Unlock()
	for _, s := range reported {
		sample := crossing.Sample{First: s.GetFirst(), Last: s.GetLast(), Writes: s.GetWrites()}
		if len(sample.Last) == 0 {
			sample.Last = sample.First
		}
		l.samples = append(l.samples, sample)
	}
	l.samples = l.samples[max(len(l.samples)-pendingSamplesMax, 0):]
}

// findings returns the result of the last review. Before this leader's first one, it returns the stored links.
func (l *links) findings(now time.Time, stored []byte) link.Findings {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.finder == nil {
		return link.Findings{At: now, Links: link.Parse(stored)}
	}
	return l.found
}

// review updates the findings in a snapshot of the whole cluster.
func (l *links) review(now time.Time, c *balancer.Cluster) {
	l.mu.Lock()
	if l.finder == nil {
		l.finder = link.NewFinder(c.Links.Links)
		l.found = c.Links
	}
	finder := l.finder
	samples := l.samples
	l.samples = nil
	l.mu.Unlock()

	finder.Add(now, samples...)
	c.ReviewLinks(finder, now)

	l.mu.Lock()
	defer l.mu.Unlock()
	l.found = c.Links
}

// reviewLinks brings the links of a snapshot up to date, and proposes them if they have changed. A proposal that is lost is
// made again.
func (s *Service) reviewLinks(c *balancer.Cluster) {
	k := s.replica.Catalog()
	enabled := k.Has(catalog.FeatureLinkedKeys)
	raw, _ := k.Setting(setting.Links)
	if !enabled {
		return
	}
	s.reports.links.review(s.cfg.Wall.Now(), c)
	found := c.Links.Links
	stored := link.Parse(raw)
	if !found.Supersede(stored) {
		return
	}
	s.replica.Propose(catalog.EncodeSetting(setting.Links, found.Encode()), func(r catalog.Result) {
		if len(found) != len(stored) {
			s.log.Info("the number of linked spans has changed", zap.Int("spans", len(found)), zap.Error(r.Err))
		}
	})
}

// cutsWithin returns the reported cuts that lie inside a span. Others predate a split.
func cutsWithin(span ids.Span, reported []*pontoonpb.Cut) (cuts []crossing.Cut) {
	for _, c := range reported {
		if span.Contains(c.GetKey()) && !bytes.Equal(c.GetKey(), span.Start) {
			cuts = append(cuts, crossing.Cut{Key: c.GetKey(), Below: float64(c.GetBelow())})
		}
	}
	return cuts
}
