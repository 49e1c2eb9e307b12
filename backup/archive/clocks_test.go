package archive

import (
	"context"
	"testing"
	"testing/synctest"
	"time"

	"github.com/pontoon-kv/pontoon/backup/archive/store"
	"github.com/pontoon-kv/pontoon/internal/clock"
	"github.com/pontoon-kv/pontoon/internal/peer/walltime"
	"github.com/pontoon-kv/pontoon/proto/ids"
)

// wrongClock is off by skew during some days of a test.
type wrongClock struct {
	began    time.Time
	from, to int
	skew     time.Duration
}

func (c wrongClock) at(t time.Time) time.Time {
	if day := int(t.Sub(c.began).Hours() / 24); c.from <= day && day < c.to {
		return t.Add(c.skew)
	}
	return t
}

type skewedStore struct {
	store.Store
	clock wrongClock
}

func (s skewedStore) List(ctx context.Context, prefix string, fn func(store.Object) error) error {
	return s.Store.List(ctx, prefix, func(o store.Object) error {
		o.Modified = s.clock.at(o.Modified)
		return fn(o)
	})
}

// TestOneWrongClock makes a full backup on the days 0 to 7, and prunes on day 8. The window ends at the backup of day 7, and so
// starts in that of day 3.
func TestOneWrongClock(t *testing.T) {
	const day, keep, far = 24 * time.Hour, 84 * time.Hour, 40 * 24 * time.Hour
	for name, tc := range map[string]struct {
		cluster, store wrongClock
		pruned         int
	}{
		"no wrong clock":         {pruned: 3},
		"the caller is ahead":    {cluster: wrongClock{from: 8, to: 9, skew: far}, pruned: 3},
		"the cluster was ahead":  {cluster: wrongClock{from: 3, to: 4, skew: far}, pruned: 2},
		"the cluster was behind": {cluster: wrongClock{from: 4, to: 7, skew: -far}, pruned: 4},
		"the cluster is ahead":   {cluster: wrongClock{from: 7, to: 9, skew: far}, pruned: 4},
		"a shared clock is ahead": {
			cluster: wrongClock{from: 8, to: 9, skew: far}, store: wrongClock{from: 8, to: 9, skew: far}, pruned: 3,
		},
		"the store is ahead":   {store: wrongClock{from: 8, to: 9, skew: far}, pruned: 3},
		"the store is behind":  {store: wrongClock{to: 9, skew: -far}, pruned: 3},
		"the store was ahead":  {store: wrongClock{from: 1, to: 2, skew: far}, pruned: 3},
		"the store was behind": {store: wrongClock{to: 8, skew: -far}, pruned: 3},
	} {
		synctest.Test(t, func(t *testing.T) {
			tc.cluster.began, tc.store.began = time.Now(), time.Now()
			c, a := inMemory()
			a.store = skewedStore{a.store, tc.store}
			o := c.options()
			o.Full, o.Wall = true, walltime.New(walltime.Config{
				Nodes: func() []ids.NodeID { return nil }, Monotonic: clock.NewVirtual(1, 0),
				Wall: func() time.Time { return tc.cluster.at(time.Now()) },
			})
			var dated []*Manifest // correctly
			for range 8 {
				c.write(1)
				if m := save(t, a, o); time.Since(m.Time).Abs() < day {
					dated = append(dated, m)
				}
				time.Sleep(day)
			}
			for _, m := range dated {
				if at, err := a.At(t.Context(), m.Time.Add(time.Hour)); err != nil || at.Revision != m.Revision {
					t.Errorf("%s: an hour after the backup of revision %d: %v, %v", name, m.Revision, at, err)
				}
			}
			if p, err := a.PruneAt(t.Context(), o.Wall.Now(), keep, false); err != nil || len(p.Backups) != tc.pruned || p.Objects > 0 {
				t.Errorf("%s: pruned %d backups and %d files, want %d and 0: %v", name, len(p.Backups), p.Objects, tc.pruned, err)
			}
		})
	}
}
