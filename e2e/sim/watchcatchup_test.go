package sim

import (
	"testing"
	"time"

	"github.com/pontoon-kv/pontoon/internal/testing/longtest"
)

// metric returns the value of a counter or gauge of watchingNode.
func (l *watchLoad) metric(name string) float64 {
	families, err := l.metrics.Gather()
	l.must(err)
	for _, f := range families {
		if f.GetName() == name {
			return f.Metric[0].GetCounter().GetValue() + f.Metric[0].GetGauge().GetValue()
		}
	}
	l.t.Fatalf("no metric %s", name)
	return 0
}

// TestCatchUpUnderLoad: a watcher that starts far behind over many ranges becomes synced after a few passes,
// although more is written during each round trip than an idle fan-in keeps in memory.
func TestCatchUpUnderLoad(t *testing.T) {
	longtest.Skip(t)
	seeds(t, func(t *testing.T, seed uint64) {
		l := newWatchLoad(t, seed, Keys, false)
		stop := l.update(4 << 10)
		time.Sleep(2 * time.Second)
		behind, begun := l.puts.Load(), time.Now()
		w := l.watch()
		defer w.stop()
		synced := false
		for !synced && time.Since(begun) < 2*time.Second {
			time.Sleep(5 * roundTrip)
			synced = w.events.Load() >= behind && l.metric("pontoon_watch_slow_watchers") == 0
		}
		passes := l.metric("pontoon_watch_catch_up_windows_total")
		t.Logf("%d revisions behind; synced: %v after %v, %v passes, %d remote scans, %d fetches; %d of %d events",
			behind, synced, time.Since(begun), passes, l.scans.Load(), l.fetches.Load(), w.events.Load(), l.puts.Load())
		stop()
		if l.scans.Load() == 0 {
			t.Fatal("the watcher did not depend on other nodes")
		}
		if !synced || passes > 5 {
			t.Fatal("the watcher does not catch up")
		}
		time.Sleep(15 * roundTrip)
		if got, want := w.events.Load(), l.puts.Load(); got != want || l.fetches.Load() > want/50 {
			t.Errorf("%d of %d events, with %d fetches of previous versions", got, want, l.fetches.Load())
		}
	})
}
