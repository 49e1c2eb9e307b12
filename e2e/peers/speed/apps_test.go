package main

import (
	"io"
	"strings"
	"testing"
)

func TestAppsVerdicts(t *testing.T) {
	o, cell := optionsOf(t, "apps"), appCell{"create", 16}
	withCPU := func(cpu float64) appSample { return appSample{rate: 1000, appCosts: appCosts{cpu: cpu}} }
	for missed, split := range map[string]appSample{
		"": withCPU(250),
		"create@16, 24 ranges, CPU compared with unsplit": withCPU(260),
		"create@16, 24 ranges":                            {failure: "too many requests"},
	} {
		round := appRound{{"etcd", 1}: {cell: withCPU(500)}, {"pontoon", 1}: {cell: withCPU(100)}, {"pontoon", 24}: {cell: split}}
		err := judge(io.Discard, round.figures(o, cell), false)
		if (err == nil) != (missed == "") || err != nil && !strings.HasSuffix(err.Error(), ": "+missed) {
			t.Errorf("expected to miss %q, got %v", missed, err)
		}
	}
}
