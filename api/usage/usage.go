// Package usage attributes a node's load to the users that cause it.
package usage

import (
	"cmp"
	"maps"
	"slices"
	"sync"
	"time"

	"github.com/pontoon-kv/pontoon/internal/observe/cost"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
)

// period is how long requests are counted together. Rates cover the current period and the one before.
const period = 5 * time.Second

// Counts is what some requests have used.
type Counts struct{ Reads, Writes, Bytes, Rejected int }

// Meter counts requests by user, and forgets idle users. The zero value is ready for concurrent use.
type Meter struct {
	mu            sync.Mutex
	begun         time.Time // of the current period
	current, last map[string]Counts
}

// Add counts a request.
func (m *Meter) Add(user string, c Counts) {
	now := time.Now()
	m.mu.Lock()
	defer m.mu.Unlock()
	m.advanceLocked(now)
	sum := m.current[user]
	m.current[user] = Counts{sum.Reads + c.Reads, sum.Writes + c.Writes, sum.Bytes + c.Bytes, sum.Rejected + c.Rejected}
}

func (m *Meter) advanceLocked(now time.Time) {
	switch age := now.Sub(m.begun); {
	case age >= 2*period:
		m.begun, m.current, m.last = now, map[string]Counts{}, nil
	case age >= period:
		m.begun, m.current, m.last = m.begun.Add(period), map[string]Counts{}, m.current
	}
}

// Rates returns the recent rates of all active users.
func (m *Meter) Rates() Table {
	m.mu.Lock()
	m.advanceLocked(time.Now())
	periods, seconds := [...]map[string]Counts{maps.Clone(m.current), m.last}, (period + time.Since(m.begun)).Seconds()
	m.mu.Unlock()
	t := Table{}
	for _, counts := range periods {
		for user, c := range counts {
			t.Add(&pontoonpb.UserUsageRow{
				User: user, Reads: float64(c.Reads) / seconds, Writes: float64(c.Writes) / seconds,
				Bytes: float64(c.Bytes) / seconds, Rejected: float64(c.Rejected) / seconds,
			})
		}
	}
	return t
}

// Table sums rows by user.
type Table map[string]*pontoonpb.UserUsageRow

// Add adds a row, which the table may keep and change.
func (t Table) Add(r *pontoonpb.UserUsageRow) {
	sum := t[r.User]
	if sum == nil {
		t[r.User] = r
		return
	}
	sum.Reads, sum.Writes, sum.Bytes = sum.Reads+r.Reads, sum.Writes+r.Writes, sum.Bytes+r.Bytes
	sum.Events, sum.Rejected = sum.Events+r.Events, sum.Rejected+r.Rejected
	sum.Watchers, sum.Connections = sum.Watchers+r.Watchers, sum.Connections+r.Connections
}

var resources = [...]string{"reads", "writes", "bytes", "events", "rejected", "watchers", "connections"}

func amounts(r *pontoonpb.UserUsageRow) [len(resources)]float64 {
	return [...]float64{r.Reads, r.Writes, r.Bytes / cost.Request, r.Events, r.Rejected, float64(r.Watchers), float64(r.Connections)}
}

// totalMin is the least total of which shares are taken, so that the owner of the only watcher does not outrank a flood.
const totalMin = 100

// Top sets each user's largest share of any resource, and returns the n users for whom that is largest.
func (t Table) Top(n int) []*pontoonpb.UserUsageRow {
	var totals [len(resources)]float64
	for _, r := range t {
		for i, amount := range amounts(r) {
			totals[i] += amount
		}
	}
	for _, r := range t {
		r.Share = 0
		for i, amount := range amounts(r) {
			if share := amount / max(totals[i], totalMin); share > r.Share {
				r.Share, r.Resource = share, resources[i]
			}
		}
	}
	rows := slices.SortedFunc(maps.Values(t), func(a, b *pontoonpb.UserUsageRow) int {
		return cmp.Or(cmp.Compare(b.Share, a.Share), cmp.Compare(a.User, b.User))
	})
	return rows[:min(n, len(rows))]
}
