package txn

import (
	"sync"
	"time"

	"github.com/pontoon-kv/pontoon/proto/ids"
)

// A cohort is a set of ranges that recent transactions have linked, directly or through other ranges. Typically, these
// are the ranges of one application. Each cohort has its own batcher, so applications on disjoint ranges share no
// attempt, no queue and no latency estimate. They would save little by sharing them, because the cost of a batch is in
// the log entries of each range. TestSlowRangeDelaysOnlyItsUsers fails without cohorts.
//
// When two cohorts merge, one batcher gets no new transactions, and finishes those that it has. The ranges' locks
// resolve their conflicts with the other's, as they do between coordinators.
type cohort struct {
	parent  *cohort // the cohort that it has merged into
	weight  int     // the number of its transactions
	batcher *batcher
}

// linkPeriod is the least time for which a transaction links its ranges. It does so for at most three times as long.
const linkPeriod = 10 * time.Second

// cohorts finds the batcher of a transaction. A disjoint-set forest cannot forget links, so its replacement is built
// alongside it.
type cohorts struct {
	mu            sync.Mutex // guards the rest
	since         time.Time  // when next was empty
	current, next forest
}

// batcherFor links the ranges of a transaction, and returns the batcher of their cohort.
func (s *Service) batcherFor(ranges []*ids.Descriptor) *batcher {
	cs := &s.cohorts
	cs.mu.Lock()
	defer cs.mu.Unlock()
	if age := time.Since(cs.since); age >= linkPeriod {
		if age >= 2*linkPeriod {
			cs.next = forest{}
		}
		cs.next.separateBatchers()
		cs.since, cs.current, cs.next = time.Now(), cs.next, forest{}
	}
	c := cs.current.link(ranges)
	if c.batcher == nil {
		c.batcher = newBatcher(s)
	}
	cs.next.link(ranges).batcher = c.batcher
	return c.batcher
}

// forest maps ranges to their cohorts.
type forest map[ids.RangeID]*cohort

// link merges the cohorts of some ranges into the busiest of them, and returns that.
func (f forest) link(ranges []*ids.Descriptor) (c *cohort) {
	for _, d := range ranges {
		switch other := f[d.ID].root(); {
		case c == nil:
			c = other
		case other != nil && other != c:
			if other.weight > c.weight {
				c, other = other, c
			}
			c.weight, other.parent, other.batcher = c.weight+other.weight, c, nil
		}
	}
	if c == nil {
		c = &cohort{}
	}
	for _, d := range ranges {
		f[d.ID] = c
	}
	c.weight++
	return c
}

// separateBatchers leaves the batcher of a cohort that has come apart to its busiest part.
func (f forest) separateBatchers() {
	heirs := map[*batcher]*cohort{}
	for _, c := range f {
		if c = c.root(); heirs[c.batcher] == nil || c.weight > heirs[c.batcher].weight {
			heirs[c.batcher] = c
		}
	}
	for _, c := range f {
		if c = c.root(); heirs[c.batcher] != c {
			c.batcher = nil
		}
	}
}

func (c *cohort) root() *cohort {
	for c != nil && c.parent != nil {
		c = c.parent
	}
	return c
}
