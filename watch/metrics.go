package watch

import (
	"maps"
	"slices"

	"github.com/prometheus/client_golang/prometheus"
)

// hubMetrics are the metrics of a hub.
type hubMetrics struct {
	watchers, streams                            prometheus.Gauge
	events, sent, windows, resolves, spills      prometheus.Counter
	subscriptions, resubscriptions, evictions    prometheus.Counter
	feeds, fanIns, held, buffered, slow, lagging prometheus.GaugeFunc
	late, stalled                                prometheus.GaugeFunc
	revoked                                      prometheus.GaugeFunc
}

func newHubMetrics(h *Hub) *hubMetrics {
	opts := func(name, help string) prometheus.Opts {
		return prometheus.Opts{Namespace: "pontoon", Subsystem: "watch", Name: name, Help: help}
	}
	counter := func(name, help string) prometheus.Counter {
		return prometheus.NewCounter(prometheus.CounterOpts(opts(name, help)))
	}
	gauge := func(name, help string) prometheus.Gauge {
		return prometheus.NewGauge(prometheus.GaugeOpts(opts(name, help)))
	}
	gaugeFunc := func(name, help string, f func() float64) prometheus.GaugeFunc {
		return prometheus.NewGaugeFunc(prometheus.GaugeOpts(opts(name, help)), f)
	}
	m := &hubMetrics{
		watchers:        gauge("watchers", "Active watchers on this node."),
		streams:         gauge("streams", "Open watch streams on this node."),
		events:          counter("events_total", "Events released for delivery, counted once regardless of the number of watchers."),
		sent:            counter("sent_events_total", "Events sent to watchers."),
		windows:         counter("catch_up_windows_total", "History scans for watchers that are catching up."),
		resolves:        counter("resolves_total", "Requests to ranges for their resolved revision."),
		spills:          counter("spills_total", "Times that a run of ranges exceeded its limit of buffered events."),
		subscriptions:   counter("subscriptions_total", "Range feeds started."),
		resubscriptions: counter("resubscriptions_total", "Parts of runs restarted after a range feed ended."),
		evictions: counter("evictions_total",
			"Times that a watcher lost its buffered events for lack of memory. Replays that clients request do not count."),
	}
	m.feeds = gaugeFunc("feeds", "Ranges this node is subscribed to.", func() float64 {
		h.mu.Lock()
		defer h.mu.Unlock()
		return float64(len(h.mu.feeds))
	})
	m.fanIns = gaugeFunc("runs", "Runs of adjacent ranges spanned by watchers on this node.", func() float64 {
		h.mu.Lock()
		defer h.mu.Unlock()
		return float64(len(h.mu.fanIns))
	})
	m.held = gaugeFunc("held_bytes", "Bytes of events buffered until the other ranges of their run catch up.", h.held)
	m.buffered = gaugeFunc("buffered_bytes", "Bytes queued for clients.",
		func() float64 { return float64(h.streams.Buffered()) })
	m.slow = gaugeFunc("slow_watchers", "Watchers that are catching up, or will once their client reads.", func() float64 {
		h.slow.Lock()
		defer h.slow.Unlock()
		return float64(len(h.slow.catchUps))
	})
	m.lagging = gaugeFunc("lag_revisions", "Lag of the slowest watcher, in revisions.", h.lag)
	m.late = gaugeFunc("lag_seconds", "Age of the oldest event not yet delivered to a watcher.",
		func() float64 { return h.late().Seconds() })
	m.stalled = gaugeFunc("stalled_watchers",
		"Watchers that have waited at least 8 s for an unavailable range. Streams that require a leader are ended instead.",
		func() float64 {
			watchers, _ := h.Stalled()
			return float64(watchers)
		})
	m.revoked = gaugeFunc("revoked_watchers", "Watchers whose permission has been revoked.",
		func() float64 { return float64(h.streams.Held()) })
	return m
}

func (m *hubMetrics) all() []prometheus.Collector {
	return []prometheus.Collector{
		m.watchers, m.streams, m.events, m.sent, m.windows, m.resolves, m.spills,
		m.subscriptions, m.resubscriptions, m.feeds, m.fanIns, m.held, m.buffered, m.slow, m.lagging, m.late,
		m.stalled, m.revoked, m.evictions,
	}
}

func (m *hubMetrics) register(reg prometheus.Registerer) { reg.MustRegister(m.all()...) }

func (m *hubMetrics) unregister(reg prometheus.Registerer) {
	for _, c := range m.all() {
		reg.Unregister(c)
	}
}

// lag is the distance in revisions from the current one to the slowest watcher, or to the slowest fan-in that holds
// events.
func (h *Hub) lag() float64 {
	current := int64(h.src.Current())
	least := current
	h.slow.Lock()
	for c := range h.slow.catchUps {
		least = min(least, c.w.Pos.Load())
	}
	h.slow.Unlock()
	if rev := h.streams.OldestQueued(); rev > 0 {
		least = min(least, int64(rev)-1)
	}
	for _, m := range h.runs() {
		m.mu.Lock()
		if len(m.mu.waiting.events) > 0 || m.mu.spillTo > 0 {
			least = min(least, int64(m.at()))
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
