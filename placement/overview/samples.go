package overview

import (
	"slices"
	"time"

	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
)

// The rate history lets the console draw charts as soon as it opens. Longer histories belong in Prometheus.
const (
	sampleEvery = 5 * time.Second
	samplesFor  = 10 * time.Minute
)

type rateSample struct {
	at    time.Duration // on the clock of State.Cluster.Now
	rates *pontoonpb.Rates
}

// sampleRates records the cluster's rates, at most once per sampleEvery. The caller holds h.mu.
func (h *History) sampleRates(s *State) {
	now := s.Cluster.Now
	if n := len(h.rates); n > 0 && now-h.rates[n-1].at < sampleEvery {
		return
	}
	h.rates = slices.DeleteFunc(h.rates, func(r rateSample) bool { return now-r.at >= samplesFor })
	h.rates = append(h.rates, rateSample{now, s.rates()})
}

// rateHistory returns the samples, oldest first.
func (h *History) rateHistory(now time.Duration) (out []*pontoonpb.RateSample) {
	h.mu.Lock()
	defer h.mu.Unlock()
	for _, r := range h.rates {
		out = append(out, &pontoonpb.RateSample{AgeMs: max(now-r.at, 0).Milliseconds(), Rates: r.rates})
	}
	return out
}
