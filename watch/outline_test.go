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
	"github.com/pontoon-kv/pontoon/watch/internal/history"
)

// meteredSource is a distant source that counts the scans of passes, and the bytes of the values that it returns.
type meteredSource struct {
	distantSource
	ignoresHints  bool
	onRead        func(RangeRead) // may be nil
	scans, values atomic.Int64
}

func (s *meteredSource) over(c *fakeCluster) Source {
	s.fakeCluster = c
	return s
}

func (s *meteredSource) VersionsOf(
	ctx context.Context, r RangeRead, from, to ids.Revision, previous bool, fn func(*Event) bool,
) error {
	if s.onRead != nil {
		s.onRead(r)
	}
	if s.ignoresHints {
		r.Keys, r.KeysOnly = nil, false
	}
	if r.Keys == nil && to <= s.Current() {
		s.scans.Add(1)
	}
	time.Sleep(readTrip)
	return s.fakeCluster.VersionsOf(ctx, r, from, to, previous, func(ev *Event) bool {
		if s.values.Add(int64(len(ev.Value))); previous {
			ev = s.supply(ev)
		}
		return fn(ev)
	})
}

// A long history has longEvents values of longValue bytes, and takes dozens of the windows of smallWindows.
const longEvents, longValue = 1000, 10 << 10

func smallWindows() Config {
	return Config{WindowBytes: 32 << 10, HistoryBytes: 2 << 20, StreamBytes: 100 << 10, Memory: budget.New(0)}
}

func (s *service) writeLongHistory() {
	rng, value := rand.New(rand.NewPCG(1, 1)), strings.Repeat("v", longValue)
	for range longEvents {
		s.put(fmt.Sprintf("k%03d", rng.IntN(400)), value)
	}
	time.Sleep(time.Second)
}

// TestReplayCostsWhatItReturns: a replay of many windows scans each range twice, and reads each value about once. A source
// that ignores the hints serves it too. All memory is released afterwards.
func TestReplayCostsWhatItReturns(t *testing.T) {
	for _, bounds := range [][]string{nil, {"k1", "k2", "k3"}} {
		for _, flags := range []uint8{0, prevKV} {
			for _, ignored := range []bool{false, true} {
				cfg, src := smallWindows(), &meteredSource{ignoresHints: ignored}
				withSource(t, cfg, src.over, func(s *service) {
					s.writeLongHistory()
					s.create(watchAll(1, flags != 0))
					s.awaitAll(s.fakeStream, 1, flags)
					scans, values := src.scans.Load(), src.values.Load()/longValue
					if !ignored && (scans > int64(2*len(bounds)+2) || values > longEvents*11/10) || values > longEvents*22/10 {
						s.t.Errorf("bounds %v, flags %d, hints ignored %v: %d scans and %d values for %d events",
							bounds, flags, ignored, scans, values, longEvents)
					}
					time.Sleep(history.WindowKept + ageEvery)
					if all, _ := cfg.Memory.Usage(); all[budget.CatchUps].Granted != 0 {
						s.t.Errorf("memory is still in use: %+v", all)
					}
				}, bounds...)
			}
		}
	}
}

// TestOutlineOutlastsSlowClient: a client that takes long over each window causes no further scans.
func TestOutlineOutlastsSlowClient(t *testing.T) {
	src, cfg := &meteredSource{}, smallWindows()
	cfg.HistoryBytes = 16 << 20
	withSource(t, cfg, src.over, func(s *service) {
		s.writeLongHistory()
		slow := openStream(s.srv, 0)
		defer func() { slow.cancel(); <-slow.ended }()
		slow.create(watchAll(1, false))
		for got := 0; got < longEvents; time.Sleep(history.WindowKept / 3) {
			got += len((<-slow.resps).Events)
		}
		if n := src.scans.Load(); n > 2 {
			s.t.Errorf("%d scans", n)
		}
	})
}

// TestOutlineExceedsMemory: an outline that does not fit ends between two revisions, or before a revision that does not
// fit by itself.
func TestOutlineExceedsMemory(t *testing.T) {
	withSource(t, Config{WindowBytes: 1 << 10, HistoryBytes: 16 << 10}, (&meteredSource{}).over, func(s *service) {
		rng := rand.New(rand.NewPCG(1, 1))
		for i := range 200 {
			ops := make([]op, 1+rng.IntN(5))
			if i%50 == 10 {
				ops = make([]op, 200)
			}
			for j := range ops {
				ops[j] = op{key: fmt.Sprintf("k%03d", rng.IntN(1000)), value: "v"}
			}
			s.c.write(ops...)
		}
		s.resume([]*logical{prefixWatch("k", 1, 0)}, 0)
	})
}

// TestChangesAfterOutline: a split between the outline and the reads of values loses nothing, nor does a compaction
// that the watcher has passed. One that overtakes it cancels it, after a prefix of its events.
func TestChangesAfterOutline(t *testing.T) {
	for _, floor := range []ids.Revision{0, 100, 900} {
		src := &meteredSource{}
		withSource(t, smallWindows(), src.over, func(s *service) {
			s.writeLongHistory()
			var reads atomic.Int64
			src.onRead = func(r RangeRead) {
				if r.Keys != nil && reads.Add(1) == 10 {
					s.c.collect(floor)
					s.c.split("k2")
				}
			}
			s.create(watchAll(1, false))
			next, compacted := int64(2), int64(0)
			for next < 2+longEvents && compacted == 0 {
				r := <-s.resps
				compacted = r.CompactRevision
				for _, ev := range r.Events {
					if ev.Kv.ModRevision != next {
						s.t.Fatalf("floor %d: got revision %d, want %d", floor, ev.Kv.ModRevision, next)
					}
					next++
				}
			}
			if (compacted == 900) != (floor == 900) || compacted == 100 || reads.Load() < 10 {
				s.t.Errorf("floor %d: canceled at %d before revision %d, after %d reads", floor, compacted, next, reads.Load())
			}
		})
	}
}

// TestMissedEventDropsOutline: an outline that was made before or during a range recovery does not hide the late event
// from later watchers.
func TestMissedEventDropsOutline(t *testing.T) {
	for _, during := range []bool{false, true} {
		src := &meteredSource{}
		withSource(t, smallWindows(), src.over, func(s *service) {
			s.writeLongHistory()
			var recovered atomic.Bool
			recovery := func() {
				s.c.mu.Lock()
				v := s.c.makeLocked(op{key: "k-late", value: "v"}, 500, 1)
				s.c.ranges[0].appendLocked(&entry{versions: []*version{v}})
				s.c.mu.Unlock()
			}
			var outlines atomic.Int64
			src.onRead = func(r RangeRead) { // the second range is outlined after the first, which has the late event
				if during && r.KeysOnly && outlines.Add(1) == 2 && recovered.CompareAndSwap(false, true) {
					recovery()
				}
			}
			first := openStream(s.srv, 0)
			defer func() { first.cancel(); <-first.ended }()
			first.create(watchAll(1, false))
			if time.Sleep(time.Second); !recovered.Load() {
				recovery()
			}
			time.Sleep(time.Second)
			s.create(watchAll(1, false))
			events := 0
			for last := int64(0); last <= longEvents; {
				for _, ev := range (<-s.resps).Events {
					events, last = events+1, ev.Kv.ModRevision
				}
			}
			if events != longEvents+1 {
				s.t.Errorf("during the outline %v: got %d of %d events", during, events, longEvents+1)
			}
		}, "k2")
	}
}

// TestLongHistoryBeforeWatcher: history that is read only for others is not outlined, and delays nobody.
func TestLongHistoryBeforeWatcher(t *testing.T) {
	withSource(t, smallWindows(), (&meteredSource{}).over, func(s *service) {
		s.writeLongHistory()
		var watches []*logical
		for _, back := range []ids.Revision{2, 30, 35, 300, 20, 900} {
			watches = append(watches, prefixWatch("k", s.c.Current()-back, prevKV))
		}
		s.resume(watches, readTrip/2)
	}, "k2")
}

// TestSlowReplayReadsHistoryOnce: however slow a client is, a replay reads little more than the client takes.
func TestSlowReplayReadsHistoryOnce(t *testing.T) {
	for _, pause := range []time.Duration{0, history.WindowKept / 2, 3 * history.WindowKept} {
		src, cfg := &meteredSource{}, smallWindows()
		cfg.HistoryBytes = 64 << 20
		withSource(t, cfg, src.over, func(s *service) {
			s.writeLongHistory()
			slow, end := s.paused("", watchAll(1, false))
			defer end()
			if time.Sleep(time.Second); src.values.Load() > longEvents/10*longValue {
				s.t.Errorf("%d bytes were read before the client took any", src.values.Load())
			}
			for got := 0; got < longEvents; time.Sleep(pause) {
				got += len((<-slow.resps).Events)
			}
			values, windows := src.values.Load()/longValue, count(s.hub.metrics.windows)
			if values > longEvents*11/10 || src.scans.Load() > 2 || pause == 0 && windows > 8 {
				s.t.Errorf("pauses of %v: %d values, %d scans and %d windows", pause, values, src.scans.Load(), windows)
			}
		})
	}
}
