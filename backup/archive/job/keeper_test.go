package job

import (
	"cmp"
	"context"
	"errors"
	"maps"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/pontoon-kv/pontoon/backup"
	"github.com/pontoon-kv/pontoon/backup/archive"
	"github.com/pontoon-kv/pontoon/backup/etcdfile"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	"github.com/pontoon-kv/pontoon/storage/kvevent"
	"github.com/prometheus/client_golang/prometheus"
	"go.uber.org/zap"
)

// cluster is one in which a key is written every second. Its nodes share a directory.
type cluster struct {
	a        *archive.Archive
	at       map[string]*archive.Archive // guarded by mu: the locations that are not a
	metrics  *Metrics
	began    time.Time
	mu       sync.Mutex
	settings map[string][]byte       // guarded by mu
	holds    map[uint64]ids.Revision // guarded by mu
	forced   uint64                  // guarded by mu: how often its disk was replaced
	leader   int                     // guarded by mu
	down     bool                    // guarded by mu: the store
	full     bool                    // guarded by mu: a disk
	rooms    Rooms                   // guarded by mu; replaced, never changed
}

func (c *cluster) current() ids.Revision { return 2 + ids.Revision(time.Since(c.began)/time.Second) }

func (c *cluster) PutHold(_ context.Context, id uint64, _ time.Duration, _ string) (ids.Revision, error) {
	return c.hold(id, 1), nil
}

func (c *cluster) MoveHold(_ context.Context, id uint64, to ids.Revision, _ time.Duration, _ string) error {
	c.hold(id, to)
	return nil
}

func (c *cluster) hold(id uint64, to ids.Revision) ids.Revision {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.holds[id] = max(c.holds[id], to)
	return c.holds[id]
}

func (c *cluster) EndHold(_ context.Context, id uint64) error {
	c.mu.Lock()
	defer c.mu.Unlock()
	delete(c.holds, id)
	return nil
}

func (c *cluster) held(location string) bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	_, ok := c.holds[holdID(location)]
	return ok
}

func (c *cluster) Confirm(context.Context) (current, floor ids.Revision, err error) {
	return c.current(), -1, nil
}

func (c *cluster) Locate(context.Context, ids.Span) ([]*ids.Descriptor, error) {
	return []*ids.Descriptor{{ID: 3, Generation: 1, Span: ids.UserSpace}}, nil
}

func (c *cluster) Resolved(context.Context, *ids.Descriptor, ids.Revision) (uint64, error) {
	return 1, nil
}

func (c *cluster) History(
	ctx context.Context, d *ids.Descriptor, span ids.Span, floor, to ids.Revision, index uint64,
	fn func(*kvevent.Event) bool,
) error {
	return c.Versions(ctx, d, span, floor, to, index, fn)
}

func (c *cluster) Versions(
	_ context.Context, _ *ids.Descriptor, _ ids.Span, from, to ids.Revision, _ uint64,
	fn func(*kvevent.Event) bool,
) error {
	for r := to; r > max(from, 1); r-- {
		if !fn(&kvevent.Event{Key: ids.UserKey([]byte("k")), Rev: r, Create: 2}) {
			break
		}
	}
	return nil
}

func (c *cluster) Writers(*ids.Descriptor) []ids.NodeID { return []ids.NodeID{1} }

func (c *cluster) Write(
	ctx context.Context, _ ids.NodeID, t *pontoonpb.BackupWrite,
) (*pontoonpb.BackupPiece, error) {
	a, err := c.open(t.Location)
	if err != nil {
		return nil, err
	}
	return a.Write(ctx, c, zap.NewNop(), t)
}

func (c *cluster) open(location string) (*archive.Archive, error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.down {
		return nil, errors.New("the store does not answer")
	}
	return cmp.Or(c.at[location], c.a), nil
}

func (c *cluster) put(_ context.Context, name string, value []byte) error {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.settings[name] = value
	return nil
}

func (c *cluster) set(r *pontoonpb.SettingRecord) { _ = c.put(context.Background(), r.Name, r.Value) }

func (c *cluster) get(context.Context) (map[string][]byte, error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	return maps.Clone(c.settings), nil
}

func (c *cluster) status() Status {
	settings, _ := c.get(context.Background())
	return Targets(settings)[0].Status
}

func (c *cluster) change(f func()) {
	c.mu.Lock()
	defer c.mu.Unlock()
	f()
}

func (c *cluster) keeper(node int) *Keeper {
	is := func(f func() bool) func() bool {
		return func() bool {
			c.mu.Lock()
			defer c.mu.Unlock()
			return f()
		}
	}
	return New(Config{
		Settings: c.get, StaleSettings: c.get, PutSetting: c.put, Current: c.current, Logger: zap.NewNop(),
		Leads: is(func() bool { return c.leader == node }), NoSpace: is(func() bool { return c.full }),
		Rooms: func(context.Context) (rooms Rooms) {
			c.change(func() { rooms = c.rooms })
			return rooms
		},
		Open: c.open, Metrics: cmp.Or(c.metrics, NewMetrics(prometheus.NewRegistry())),
		Backup: archive.Options{
			Cluster: c, Nodes: c, ClusterID: 1, Witness: witness{c},
			Leases:   func(context.Context) ([]archive.Lease, error) { return nil, nil },
			LeasesIn: func(context.Context, ids.Span) ([]archive.Lease, error) { return nil, nil },
			Auth:     func(context.Context) (etcdfile.Auth, error) { return etcdfile.Auth{}, nil },
			Settings: func(context.Context) (map[string][]byte, error) { return nil, nil },
			MaySeal:  func(context.Context) (bool, error) { return true, nil },

			RevokedLeases: func(context.Context) ([]backup.RevokedLease, error) { return nil, nil },
		},
	})
}

// witness implements archive.Witness.
type witness struct{ c *cluster }

func (w witness) Disks(context.Context) (disks []uint64, _ error) {
	w.c.change(func() { disks = []uint64{1 + w.c.forced} })
	return disks, nil
}

func (w witness) Settings(ctx context.Context) (map[string][]byte, error) { return w.c.get(ctx) }

func (w witness) PutSetting(ctx context.Context, name string, value []byte) error {
	return w.c.put(ctx, name, value)
}

// TestSchedule follows a schedule for some hours, over a change of the leader, and with a store that is away.
func TestSchedule(t *testing.T) {
	const place = "/backups"
	dir := t.TempDir()
	synctest.Test(t, func(t *testing.T) {
		a, err := archive.Open(dir)
		if err != nil {
			t.Fatal(err)
		}
		c := &cluster{
			a: a, began: time.Now(), leader: 1,
			settings: map[string][]byte{}, holds: map[uint64]ids.Revision{},
		}
		ctx, cancel := context.WithCancel(t.Context())
		var wg sync.WaitGroup
		defer wg.Wait()
		defer cancel()
		for node := 1; node <= 2; node++ {
			wg.Go(func() { c.keeper(node).Run(ctx) })
		}
		c.set(ScheduleSetting(place, &Schedule{
			Since: time.Now(), Every: 10 * time.Minute, Full: time.Hour, HoldMax: 50 * time.Minute,
		}))
		count := func() (full, increments int) {
			refs, err := a.Backups(t.Context())
			if err != nil {
				t.Fatal(err)
			}
			for _, r := range refs {
				if r.Base == 0 {
					full++
				} else {
					increments++
				}
			}
			return full, increments
		}
		time.Sleep(2*time.Hour - time.Minute)
		if full, inc := count(); full != 2 || inc != 10 {
			t.Errorf("after two hours: %d full backups and %d increments", full, inc)
		}
		if !c.held(place) {
			t.Error("no history is held for the next backup")
		}
		c.change(func() { c.leader = 2 })
		time.Sleep(40 * time.Minute)
		if full, inc := count(); full != 3 || inc != 13 {
			t.Errorf("with another leader: %d full backups and %d increments", full, inc)
		}

		c.change(func() { c.down = true })
		before := c.status()
		time.Sleep(15 * time.Minute)
		if st := c.status(); !strings.Contains(st.Error, "does not answer") || st.Last != before.Last {
			t.Errorf("while the store is away: %+v", st)
		}
		c.set(RequestSetting(place, &Request{ID: 7}))
		time.Sleep(2 * time.Second)
		if st := c.status(); st.Request != 7 || st.Error == "" {
			t.Errorf("a request while the store is away: %+v", st)
		}
		c.change(func() { c.down = false })
		time.Sleep(2 * retryMax)
		if st := c.status(); st.Error != "" || st.Last == before.Last {
			t.Errorf("after the store came back: %+v", st)
		}

		c.change(func() { c.full = true })
		time.Sleep(10 * time.Minute)
		if c.held(place) {
			t.Error("history is held although a disk is full")
		}
		c.set(ScheduleSetting(place, nil))
		full, inc := count()
		time.Sleep(30 * time.Minute)
		if f, i := count(); f != full || i != inc {
			t.Error("the schedule has ended, and there are more backups")
		}
		c.set(RequestSetting(place, &Request{ID: 8, Full: true}))
		time.Sleep(3 * time.Second)
		if st := c.status(); st.Request != 8 || st.Last.Base != 0 || st.Last.Ranges != 1 {
			t.Errorf("a request without a schedule: %+v", st)
		}
	})
}

func TestCheck(t *testing.T) {
	good := Schedule{Every: time.Minute, Full: time.Hour}
	for _, tc := range []struct {
		change func(*Schedule)
		want   string
	}{
		{func(*Schedule) {}, ""},
		{func(s *Schedule) { s.Every = time.Second }, "--every"},
		{func(s *Schedule) { s.Full = time.Second }, "--full"},
		{func(s *Schedule) { s.Keep = time.Second }, "--keep"},
		{func(s *Schedule) { s.Recipients = []string{"me"} }, "age-keygen"},
	} {
		s := good
		tc.change(&s)
		err := s.Check()
		if (err == nil) != (tc.want == "") || err != nil && !strings.Contains(err.Error(), tc.want) {
			t.Errorf("%+v: %v, want %q", s, err, tc.want)
		}
	}
}
