package watch

import dto "github.com/prometheus/client_model/go"

// Released returns how many events this node has released to its watchers, each once however many get it.
func (h *Hub) Released() float64 {
	var m dto.Metric
	if h.metrics.events.Write(&m) != nil {
		return 0
	}
	return m.GetCounter().GetValue()
}
