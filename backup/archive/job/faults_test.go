package job

import (
	"context"
	"fmt"
	"io"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"filippo.io/age"
	"github.com/pontoon-kv/pontoon/backup/archive"
	"github.com/pontoon-kv/pontoon/backup/archive/store"
	"github.com/pontoon-kv/pontoon/backup/archive/store/storetest"
	"github.com/pontoon-kv/pontoon/internal/testing/longtest"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/prometheus/client_golang/prometheus"
)

// faulty is a store whose reads and deletes first call a hook.
type faulty struct {
	storetest.Memory
	hook atomic.Pointer[func(ctx context.Context, op string) error]
}

func (s *faulty) fail(f func(ctx context.Context, op string) error) { s.hook.Store(&f) }

func (s *faulty) before(ctx context.Context, op string) error {
	if f := s.hook.Load(); f != nil {
		return (*f)(ctx, op)
	}
	return nil
}

func (s *faulty) Get(ctx context.Context, name string, offset int64) (io.ReadCloser, error) {
	if err := s.before(ctx, "get "+name); err != nil {
		return nil, err
	}
	return s.Memory.Get(ctx, name, offset)
}

func (s *faulty) Delete(ctx context.Context, name string) error {
	if err := s.before(ctx, "delete "+name); err != nil {
		return err
	}
	return s.Memory.Delete(ctx, name)
}

func hang(ctx context.Context, _ string) error {
	<-ctx.Done()
	return ctx.Err()
}

// withKeeper runs a test in virtual time on a cluster with one keeper. That it returns shows that the keeper
// stops.
func withKeeper(t *testing.T, f func(t *testing.T, c *cluster, reg *prometheus.Registry)) {
	synctest.Test(t, func(t *testing.T) {
		reg := prometheus.NewRegistry()
		c := &cluster{
			began: time.Now(), leader: 1, metrics: NewMetrics(reg), at: map[string]*archive.Archive{},
			settings: map[string][]byte{}, holds: map[uint64]ids.Revision{},
		}
		ctx, cancel := context.WithCancel(t.Context())
		var wg sync.WaitGroup
		defer wg.Wait()
		defer cancel()
		wg.Go(func() { c.keeper(1).Run(ctx) })
		f(t, c, reg)
	})
}

// mount gives a new store some names.
func (c *cluster) mount(locations ...string) *faulty {
	s := &faulty{}
	for _, l := range locations {
		c.change(func() { c.at[l] = archive.New(s) })
	}
	return s
}

func (c *cluster) schedule(location string, recipients ...string) {
	c.set(ScheduleSetting(location, &Schedule{
		Since: time.Now(), Every: time.Minute, Full: time.Hour, HoldMax: time.Hour, Recipients: recipients,
	}))
}

func (c *cluster) target(location string) *Target {
	settings, _ := c.get(context.Background())
	for _, t := range Targets(settings) {
		if t.Location == location {
			return t
		}
	}
	return &Target{}
}

func TestStalledLocationBlocksNoOther(t *testing.T) {
	withKeeper(t, func(t *testing.T, c *cluster, reg *prometheus.Registry) {
		stalled := c.mount("/secret")
		c.mount("/good")
		c.schedule("/secret")
		c.schedule("/good")
		time.Sleep(10 * time.Second)
		stalled.fail(hang)
		time.Sleep(5 * time.Minute)
		if bad := c.target("/secret"); !bad.Overdue(time.Now()) {
			t.Errorf("the stalled location is not overdue: %+v", bad.Status)
		}
		if good := c.target("/good"); good.Overdue(time.Now()) || good.Late(time.Now()) > 5*time.Second {
			t.Errorf("the other location: %+v", good.Status)
		}
		families, err := reg.Gather()
		if text := fmt.Sprint(families); err != nil || strings.Contains(text, "secret") ||
			!strings.Contains(text, c.target("/secret").ID()) {
			t.Errorf("metrics must have the ID of a location and not its name: %s, %v", text, err)
		}
		c.set(ScheduleSetting("/good", nil))
		// A hold that is not renewed expires.
		c.change(func() { clear(c.holds) })
		time.Sleep(progressTimeout)
		if st := c.target("/secret").Status; !strings.Contains(st.Error, "no progress") {
			t.Errorf("after the progress deadline: %+v", st)
		}
		if !c.held("/secret") || c.held("/good") {
			t.Errorf("held for the failing schedule: %v, for the removed one: %v", c.held("/secret"), c.held("/good"))
		}
	})
}

func TestConcurrencyIsBounded(t *testing.T) {
	withKeeper(t, func(t *testing.T, c *cluster, _ *prometheus.Registry) {
		var hanging atomic.Int64
		for i := range scheduledMax + 3 {
			location := fmt.Sprint("/stalled", i)
			c.mount(location).fail(func(ctx context.Context, op string) error {
				hanging.Add(1)
				return hang(ctx, op)
			})
			c.schedule(location)
		}
		time.Sleep(time.Minute)
		c.mount("/good")
		c.set(RequestSetting("/good", &Request{ID: 1}))
		time.Sleep(3 * time.Second)
		if st := c.target("/good").Status; st.Request != 1 || st.Error != "" || hanging.Load() != scheduledMax {
			t.Errorf("%d backups hang; the request: %+v", hanging.Load(), st)
		}
	})
}

func TestPanicFailsTheBackup(t *testing.T) {
	withKeeper(t, func(t *testing.T, c *cluster, _ *prometheus.Registry) {
		s := c.mount("/a")
		s.fail(func(context.Context, string) error { panic("boom") })
		c.set(RequestSetting("/a", &Request{ID: 1}))
		c.schedule("/a")
		time.Sleep(3 * time.Second)
		if st := c.status(); st.Request != 1 || !strings.Contains(st.Error, "boom") {
			t.Errorf("after a panic: %+v", st)
		}
		s.hook.Store(nil)
		time.Sleep(retryMax)
		if st := c.status(); st.Error != "" || st.RequestError == "" {
			t.Errorf("the schedule must recover, and the request stay failed: %+v", st)
		}
	})
}

// TestRequestDuringBackup: the backup that is running when a request arrives is not its answer.
func TestRequestDuringBackup(t *testing.T) {
	withKeeper(t, func(t *testing.T, c *cluster, _ *prometheus.Registry) {
		c.mount("/a").fail(func(_ context.Context, op string) error {
			if strings.HasPrefix(op, "get data/") {
				time.Sleep(20 * time.Second)
			}
			return nil
		})
		c.schedule("/a")
		time.Sleep(10 * time.Second)
		want := c.current()
		c.set(RequestSetting("/a", &Request{ID: 1}))
		for began := time.Now(); c.status().Request != 1 && time.Since(began) < time.Hour; {
			time.Sleep(100 * time.Millisecond)
		}
		if st := c.status(); st.Request != 1 || st.Error != "" || st.Last.Revision < want {
			t.Errorf("requested at revision %d: %+v", want, st)
		}
	})
}

func TestFailedPruneIsReported(t *testing.T) {
	longtest.SlowUnderRace(t)
	withKeeper(t, func(t *testing.T, c *cluster, _ *prometheus.Registry) {
		c.mount("/a").fail(func(_ context.Context, op string) error {
			if strings.HasPrefix(op, "delete ") {
				return fmt.Errorf("%s: locked", op)
			}
			return nil
		})
		s := &Schedule{Since: time.Now(), Every: time.Hour, Full: time.Hour, Keep: time.Hour, HoldMax: time.Hour}
		c.set(ScheduleSetting("/a", s))
		time.Sleep(pruneEvery + 90*time.Minute)
		if st := c.status(); st.Error != "" || !strings.Contains(st.PruneError, "locked") {
			t.Errorf("in a bucket that forbids deletes: %+v", st)
		}
	})
}

// TestPruneUsesCurrentRetention changes the schedule during the backup that precedes a prune.
func TestPruneUsesCurrentRetention(t *testing.T) {
	longtest.SlowUnderRace(t)
	for keep, prunes := range map[time.Duration]bool{time.Hour: true, 100 * time.Hour: false, 0: false} {
		withKeeper(t, func(t *testing.T, c *cluster, _ *prometheus.Registry) {
			location := c.mount("/a")
			s := Schedule{Since: time.Now(), Every: time.Hour, Full: time.Hour, Keep: time.Hour, HoldMax: time.Hour}
			c.set(ScheduleSetting("/a", &s))
			time.Sleep(pruneEvery - 30*time.Minute)
			s.Keep = keep
			location.fail(func(context.Context, string) error { c.set(ScheduleSetting("/a", &s)); return nil })
			time.Sleep(time.Hour)
			if refs, err := archive.New(location).Backups(t.Context()); err != nil || len(refs) < 7 != prunes {
				t.Errorf("retention %v: %d of 7 backups remain, error %v", keep, len(refs), err)
			}
		})
	}
}

// TestAliases has the settings that an earlier release leaves for three spellings of a location.
func TestAliases(t *testing.T) {
	key, err := age.GenerateHybridIdentity()
	if err != nil {
		t.Fatal(err)
	}
	const encrypted, plain, asked = "s3://b/p/?region=r", "s3://b/p?region=r", "s3://b/p"
	withKeeper(t, func(t *testing.T, c *cluster, _ *prometheus.Registry) {
		s := c.mount(encrypted, plain, asked)
		c.schedule(encrypted, key.Recipient().String())
		time.Sleep(time.Millisecond)
		c.schedule(plain)
		c.set(RequestSetting(asked, &Request{ID: 1}))
		time.Sleep(5 * time.Minute)
		unencrypted := func() (n int) {
			_ = s.List(t.Context(), "data/", func(o store.Object) error {
				if !strings.HasSuffix(o.Name, ".age") {
					n++
				}
				return nil
			})
			return n
		}
		if st := c.target(asked).Status; st.Request != 1 || !st.Last.Encrypted || unencrypted() > 0 {
			t.Errorf("%d files are not encrypted; the request: %+v", unencrypted(), st)
		}
		if a, b := c.target(encrypted).Status, c.target(plain).Status; a.Last.Time.IsZero() || b != (Status{}) {
			t.Errorf("only the encrypted schedule must run: %+v, %+v", a, b)
		}
		c.set(RequestSetting(asked, &Request{ID: 2, Plaintext: true}))
		time.Sleep(5 * time.Second)
		if st := c.target(asked).Status; st.Request != 2 || st.Error != "" || unencrypted() == 0 {
			t.Errorf("with encryption turned off: %+v", st)
		}
	})
}
