package node

import (
	"fmt"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/pontoon-kv/pontoon/internal/testing/golden"
)

// TestMetricNames compares the metrics of a running node with a golden file. Dashboards and alerts rely on
// their names, types and labels.
func TestMetricNames(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n := startNodes(t, 1)[0]
		time.Sleep(10 * time.Second)
		families, err := n.cfg.Gatherer.Gather()
		if err != nil {
			t.Fatal(err)
		}
		var lines []string
		for _, f := range families {
			var labels []string
			for _, l := range f.GetMetric()[0].GetLabel() {
				labels = append(labels, l.GetName())
			}
			lines = append(lines, fmt.Sprintf("%s %s {%s}\n", f.GetName(), f.GetType(), strings.Join(labels, ",")))
		}
		slices.Sort(lines)
		golden.Check(t, "metrics.txt", strings.Join(lines, ""))
	})
}
