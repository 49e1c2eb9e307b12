package adoptions

import (
	"fmt"
	"slices"
	"testing"
	"time"

	"github.com/pontoon-kv/pontoon/cluster/adopt"
	"github.com/prometheus/client_golang/prometheus"
)

func TestMetrics(t *testing.T) {
	now, registry := time.Now(), prometheus.NewRegistry()
	dead := adopt.Record{Name: "dead", Phase: adopt.Following, CaughtUp: now.Add(-75 * time.Second), Updated: now}
	fresh := adopt.Record{Name: "new", Phase: adopt.Copying, Updated: now}
	registry.MustRegister(&Monitor{Now: func() time.Time { return now }, records: []adopt.Record{dead, fresh}})
	families, err := registry.Gather()
	var got []string
	for _, f := range families {
		for _, m := range f.Metric {
			got = append(got, fmt.Sprintf("%s %s %v", f.GetName(), m.Label[0].GetValue(), m.Gauge.GetValue()))
		}
	}
	want := []string{ // without names, because anybody may read the metrics
		"pontoon_adoption_behind " + dead.ID() + " 1",
		"pontoon_adoption_behind " + fresh.ID() + " 0",
		"pontoon_adoption_lag_seconds " + dead.ID() + " 75",
	}
	slices.Sort(want)
	if err != nil || !slices.Equal(got, want) {
		t.Errorf("got %q, %v, expected %q", got, err, want)
	}
}
