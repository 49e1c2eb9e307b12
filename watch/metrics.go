package watch

import (
	"maps"
	"slices"

	"github.com/prometheus/client_golang/prometheus"
)

// hubMetrics are the metrics of a hub.
type hubMetrics struct {
	watchers, streams                         prometheus.Gauge
	events, sent, windows, resolves, spills   prometheus.Counter
	subscriptions, resubscriptions, evictions prometheus.Counter

	all []prometheus.Collector // also those that are computed on demand
}

func newHubMetrics(h *Hub) *hubMetrics {
	m := &hubMetrics{}
	opts := func(name, help string) prometheus.Opts {
		return prometheus.Opts{Namespace: "pontoon", Subsystem: "watch", Name: name, Help: help}
	}
	counter := func(name, help string) prometheus.Counter {
		c := prometheus.NewCounter(prometheus.CounterOpts(opts(name, help)))
		m.all = append(m.all, c)
		return c
	}
	gauge := func(name, help string) prometheus.Gauge {
		g := prometheus.NewGauge(prometheus.GaugeOpts(opts(name, help)))
		m.all = append(m.all, g)
		return g
	}
	gaugeFunc := func(name, help string, f func() float64) {
		m.all = append(m.all, prometheus.NewGaugeFunc(prometheus.GaugeOpts(opts(name, help)), f))
	}
	m.watchers = gauge("watchers", "Active watchers on this node.")
	m.streams = gauge("streams", "Open watch streams on this node.")
	m.events = counter("events_total", "Events released for delivery, counted once regardless of the number of watchers.")
	m.sent = counter("sent_events_total", "Events sent to watchers.")
	m.windows = counter("catch_up_windows_total", "History scans for watchers that are catching up.")
	m.resolves = counter("resolves_total", "Requests to ranges for their resolved revision.")
	m.spills = counter("spills_total", "Times that a run of ranges exceeded its limit of buffered events.")
	m.subscriptions = counter("subscriptions_total", "Range feeds started.")
	m.resubscriptions = counter("resubscriptions_total", "Parts of runs restarted after a range feed ended.")
	m.evictions = counter("evictions_total",
		"Times that a watcher lost its buffered events for lack of memory. Replays that clients request do not count.")
	gaugeFunc("feeds", "Ranges this node is subscribed to.", func() float64 {
		h.mu.Lock()
		defer h.mu.Unlock()
		return float64(len(h.mu.feeds))
	})
	gaugeFunc("runs", "Runs of adjacent ranges spanned by watchers on this node.", func() float64 {
		h.mu.Lock()
		defer h.mu.Unlock()
		return float64(len(h.mu.fanIns))
	})
	gaugeFunc("held_bytes", "Bytes of events buffered until the other ranges of their run catch up.", h.held)
	gaugeFunc("buffered_bytes", "Bytes queued for clients.",
		func() float64 { return float64(h.streams.Buffered()) })
	gaugeFunc("slow_watchers", "Watchers that are catching up, or will once their client reads.", func() float64 {
		h.slow.Lock()
		defer h.slow.Unlock()
		return float64(len(h.slow.catchUps))
	})
	gaugeFunc("lag_revisions", "Lag of the slowest watcher, in revisions.", h.lag)
	gaugeFunc("lag_seconds", "Age of the oldest event not yet delivered to a watcher.",
		func() float64 { return h.Late().Seconds() })
	gaugeFunc("stalled_watchers",
		"Watchers that have waited at least 8 s for an unavailable range. Streams that require a leader are ended instead.",
		func() float64 {
			watchers, _ := h.Stalled()
			return float64(watchers)
		})
	gaugeFunc("revoked_watchers", "Watchers whose permission has been revoked.",
		func() float64 { return float64(h.streams.Held()) })
	return m
}

// lag is the distance in revisions from the current one to the slowest watcher, or to the slowest fan-in that holds
// events.
func (h *Hub) lag() float64 {
	current := h.src.Current()
	least := min(current, h.oldestCatchUp())
	if rev := h.streams.OldestQueued(); rev > 0 {
		least = min(least, rev-1)
	}
	for _, m := range h.runs() {
		m.mu.Lock()
		if len(m.mu.waiting.events) > 0 || m.mu.spillTo > 0 {
			least = min(least, m.at())
		}
		m.mu.Unlock()
	}
	return float64(current - least)
}

// held returns the bytes of events in the heaps and inboxes of all fan-ins.
func (h *Hub) held() (bytes float64) {
	for _, m := range h.runs() {
		m.mu.Lock()
		bytes += float64(m.mu.waiting.bytes)
		m.mu.Unlock()
		m.in.mu.Lock()
		bytes += float64(m.in.bytes)
		m.in.mu.Unlock()
	}
	return bytes
}

func (h *Hub) runs() []*fanIn {
	h.mu.Lock()
	defer h.mu.Unlock()
	return slices.Collect(maps.Values(h.mu.fanIns))
}
