package watch

import (
	"context"
	"fmt"
	"math/rand/v2"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/pontoon-kv/pontoon/internal/flow/budget"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/watch/internal/event"
)

// hookedSource is a distant source that calls a function before each range of a pass is read.
type hookedSource struct {
	distantSource
	onRead func(span ids.Span) error
}

func (s *hookedSource) over(c *fakeCluster) Source {
	s.fakeCluster = c
	return s
}

func (s *hookedSource) VersionsOf(ctx context.Context, r RangeRead, from, to ids.Revision, previous bool, fn func(*Event) bool) error {
	if s.onRead != nil && to <= s.Current() {
		if err := s.onRead(r.Span); err != nil {
			return err
		}
	}
	return s.distantSource.VersionsOf(ctx, r, from, to, previous, fn)
}

func manyBounds() (bounds []string) {
	for i := 1; i < 20; i++ {
		bounds = append(bounds, fmt.Sprintf("k%02d", i))
	}
	return bounds
}

// load writes 40 KiB per millisecond for a while, with several events in each revision.
func (s *service) load(d time.Duration, each func()) {
	rng, value := rand.New(rand.NewPCG(1, 1)), strings.Repeat("v", 4<<10)
	for until := time.Now().Add(d); time.Now().Before(until); time.Sleep(300 * time.Microsecond) {
		key := fmt.Sprintf("k%02d", rng.IntN(20))
		s.c.write(op{key: key, value: value}, op{key: key + "a", value: value}, op{key: key + "b", value: value})
		each()
	}
}

func (s *service) catchingUp() int {
	s.hub.slow.Lock()
	defer s.hub.slow.Unlock()
	return len(s.hub.slow.catchUps)
}

// TestJoinUnderLoad: a watcher joins while the load continues, although each pass takes longer than an idle ring
// lasts. The backlog is freed afterwards.
func TestJoinUnderLoad(t *testing.T) {
	for _, cfg := range []Config{{}, {StreamBytes: 100 << 10}} {
		cfg.Memory = budget.New(0)
		withSource(t, cfg, (&hookedSource{}).over, func(s *service) {
			s.load(5*readTrip, func() {})
			s.create(watchAll(1, false))
			s.load(15*readTrip, func() {})
			if s.catchingUp() > 0 || s.backlogBytes() == 0 {
				s.t.Errorf("%d watchers are behind, with a backlog of %d", s.catchingUp(), s.backlogBytes())
			}
			s.awaitAll(s.fakeStream, 1, 0)
			time.Sleep(2 * backlogKept)
			s.load(readTrip, func() {})
			time.Sleep(time.Second)
			if all, _ := cfg.Memory.Usage(); all[budget.Watches].Granted != 0 || s.backlogBytes() != 0 {
				s.t.Errorf("memory is still in use: %+v", all)
			}
		}, manyBounds()...)
	}
}

// TestBacklogOverflows: a backlog stays within the memory limit, and a watcher reads from history what it has evicted.
func TestBacklogOverflows(t *testing.T) {
	const limit = 4 << 20
	withSource(t, Config{Memory: budget.New(limit), WindowBytes: 100 << 10}, (&hookedSource{}).over, func(s *service) {
		s.load(readTrip, func() {})
		s.create(watchAll(1, false))
		most := int64(0)
		s.load(10*readTrip, func() { most = max(most, s.backlogBytes()) })
		if most < limit/32 || most > limit/16 {
			s.t.Errorf("the backlog grew to %d bytes", most)
		}
		s.awaitAll(s.fakeStream, 1, 0)
	}, "k10")
}

// TestBacklogLow: after any eviction, a ring has every event above its low.
func TestBacklogLow(t *testing.T) {
	m := &fanIn{h: &Hub{cfg: Config{Buffers: budget.NewBuffers(nil, 256<<10)}}}
	r, rng := &m.mu.ring, rand.New(rand.NewPCG(1, 1))
	r.backlog = backlog{h: m.h, buffer: m.h.cfg.Buffers.NewBuffer(budget.Party{}, m.evictBacklog)}
	var all []*Event
	for rev := ids.Revision(1); rev < 1000; rev++ {
		switch rev % 200 {
		case 50:
			m.beginPass()
		case 120:
			r.reset(rev - 1)
		case 199:
			m.endPass()
		}
		for range 1 + rng.IntN(3) {
			all = append(all, &Event{Key: ids.UserKey(nil), Rev: rev, Value: make([]byte, 1<<rng.IntN(14))})
			r.add(event.New(all[len(all)-1]))
		}
		n := 0
		r.above(r.backlog.low, func(*event.Released) bool { n++; return true })
		if n < len(all) && all[len(all)-n-1].Rev > r.backlog.low {
			t.Fatalf("at revision %d, the ring lacks events above its low %d", rev, r.backlog.low)
		}
	}
}

// TestPassFailsWithAnyRange: a window is not sent if one of its concurrent reads has failed.
func TestPassFailsWithAnyRange(t *testing.T) {
	var failed atomic.Bool
	src := &hookedSource{onRead: func(span ids.Span) error {
		if span.Contains(ids.UserKey([]byte("k19"))) && failed.CompareAndSwap(false, true) {
			return &ids.UnavailableError{Reason: "no response"}
		}
		return nil
	}}
	withSource(t, Config{}, src.over, func(s *service) {
		for i := range 20 {
			s.put(fmt.Sprintf("k%02d", 19-i), "v")
		}
		time.Sleep(time.Second)
		begun := time.Now()
		s.create(watchAll(1, false))
		s.awaitAll(s.fakeStream, 1, 0)
		if took := time.Since(begun); !failed.Load() || took > 10*readTrip {
			s.t.Errorf("two passes over 20 ranges took %v; a read failed: %v", took, failed.Load())
		}
	}, manyBounds()...)
}

// backlogBytes returns the size of all backlogs.
func (s *service) backlogBytes() (bytes int64) {
	for _, m := range s.hub.runs() {
		m.mu.Lock()
		bytes += m.mu.ring.backlog.bytes
		m.mu.Unlock()
	}
	return bytes
}
