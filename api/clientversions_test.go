package api

import (
	"fmt"
	"strings"
	"testing"

	"github.com/prometheus/client_golang/prometheus"
)

// TestClientVersionsAreLimited: clients cannot create series without limit, and every call is counted.
func TestClientVersionsAreLimited(t *testing.T) {
	reg := prometheus.NewRegistry()
	v := newClientVersions(reg)
	if v.of(strings.Repeat("3", 100)) != v.of(unknownVersion) || v.of("3.7") == v.of(unknownVersion) {
		t.Error("a short version must have its own series, and a long one must not")
	}
	for i := range 1000 {
		v.of(fmt.Sprint("3.", i)).unary.Inc()
	}
	families, err := reg.Gather()
	if err != nil {
		t.Fatal(err)
	}
	sum := 0.0
	for _, m := range families[0].Metric {
		sum += m.Counter.GetValue()
	}
	if n := len(families[0].Metric); n != 2*versionsMax || sum != 1000 {
		t.Errorf("%d series count %v calls", n, sum)
	}
}
