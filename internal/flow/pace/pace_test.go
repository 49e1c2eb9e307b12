package pace

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/pontoon-kv/pontoon/proto/ids"
)

const ms = time.Millisecond

func TestInterval(t *testing.T) {
	for name, c := range map[string]struct {
		peers []time.Duration
		want  time.Duration
	}{
		"single node":       {nil, 0},
		"loopback":          {[]time.Duration{ms / 10, ms / 5}, 0},
		"three regions":     {[]time.Duration{24 * ms, 16 * ms}, 2 * ms},
		"a nearby quorum":   {[]time.Duration{ms / 10, 80 * ms}, 0},
		"zones of 2, 2 & 1": {[]time.Duration{ms / 10, 8 * ms, 8 * ms, 16 * ms}, ms},
	} {
		var m Meter
		for i, d := range c.peers {
			for _, queueing := range []time.Duration{50 * ms, 0, 100 * ms} {
				m.Observe(ids.NodeID(i+1), d+queueing)
			}
		}
		if got := m.Interval(); got != c.want {
			t.Errorf("%s: interval %v, want %v", name, got, c.want)
		}
	}
}

func TestSamplesExpire(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var m Meter
		m.Observe(1, ms)
		for _, want := range []time.Duration{ms, 8 * ms} {
			time.Sleep(period)
			if m.Observe(1, 8*ms); m.RoundTrip() != want {
				t.Fatalf("round trip %v, want %v", m.RoundTrip(), want)
			}
		}
	})
}

func TestWindow(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		woken := make(chan time.Time, 8)
		w := Window{Wake: func() { woken <- time.Now() }}
		if w.Open(1) {
			t.Fatal("open without a meter")
		}
		w.Meter = &Meter{}
		w.Meter.Observe(1, 16*ms)
		for range 3 {
			w.Sent()
			sent := time.Now()
			if w.Open(1) {
				t.Fatal("open right after a send")
			}
			if waited := (<-woken).Sub(sent); waited != 2*ms || !w.Open(InFlightMax-1) || w.Open(InFlightMax) {
				t.Fatalf("woken after %v; want an open window after 2ms, below the limit only", waited)
			}
		}
		w.Sent()
		w.Open(1)
		w.Stop()
		if time.Sleep(time.Second); len(woken) > 0 {
			t.Fatal("woken after Stop")
		}
	})
}
