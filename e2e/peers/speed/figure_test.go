package main

import (
	"io"
	"testing"
)

// TestJudge: a goal is reached by the median of the ratios, and never by noise.
func TestJudge(t *testing.T) {
	for _, tc := range []struct {
		name    string
		figures []*figure
		ok      bool
	}{
		{"reached", []*figure{{A: []float64{20, 21, 22}, B: []float64{10, 10, 10}, Goal: 2}}, true},
		{"one bad round", []*figure{
			{A: []float64{20, 1, 21, 22, 21}, B: []float64{10, 10, 10, 10, 10}, Goal: 2},
		}, true},
		{"missed", []*figure{{A: []float64{19, 19, 22}, B: []float64{10, 10, 10}, Goal: 2}}, false},
		{"noise", []*figure{{A: []float64{15, 30, 19, 50}, B: []float64{10, 10, 10, 10}, Goal: 2}}, false},
		{"far above", []*figure{{A: []float64{20, 30, 40, 50}, B: []float64{10, 10, 10, 10}, Goal: 2}}, true},
		{"less", []*figure{{A: []float64{5}, B: []float64{10}, Goal: .6, Less: true}}, true},
		{"not less", []*figure{{A: []float64{7}, B: []float64{10}, Goal: .6, Less: true}}, false},
		{"the other one", []*figure{
			{
				Name: "a", A: []float64{1}, B: []float64{1}, Goal: 2, Or: "b",
			}, {Name: "b", A: []float64{3}, B: []float64{1}, Goal: 2, Or: "a"},
		}, true},
		{"by median", []*figure{{A: []float64{15, 21, 30}, B: []float64{10, 10, 10}, Goal: 2, ByMedian: true}}, true},
		{"invalid", []*figure{{A: []float64{30}, B: []float64{10}, Goal: 2, Invalid: "idle nodes"}}, false},
		{"only shown", []*figure{{A: []float64{1}, B: []float64{9}}}, true},
	} {
		if err := judge(io.Discard, tc.figures, false); (err == nil) != tc.ok {
			t.Errorf("%s: %v", tc.name, err)
		}
	}
}
