package main

import (
	"cmp"
	"errors"
	"fmt"
	"io"
	"slices"
	"strings"
	"text/tabwriter"
)

// figure is something that was measured in each round, for two sides.
type figure struct {
	Name string
	Unit string
	A, B []float64 // by round: what is judged, and what it is compared with. A side that was not measured is empty.
	// Goal is what the ratio has to reach, or with Less, what it may be at most. 0: the figure is only shown.
	Goal float64
	Less bool
	// Or has the name of another figure. It is enough if one of both reaches its goal.
	Or string
	// ByMedian judges the median alone, however much the rounds differ.
	ByMedian bool `json:",omitempty"`
	// Invalid says why the figure does not count. It then fails the run, even without a goal.
	Invalid string      `json:",omitempty"`
	Note    string      `json:",omitempty"` // is printed beside it
	Chart   *chartPoint `json:",omitempty"`
}

// mergeRound adds the figures of one round to those of the rounds before.
func mergeRound(all, round []*figure) []*figure {
	for _, r := range round {
		at := slices.IndexFunc(all, func(f *figure) bool { return f.Name == r.Name })
		if at < 0 {
			all = append(all, r)
			continue
		}
		f := all[at]
		f.A, f.B, f.Invalid = append(f.A, r.A...), append(f.B, r.B...), cmp.Or(f.Invalid, r.Invalid)
	}
	return all
}

func (f *figure) add(a, b float64) { f.A, f.B = append(f.A, a), append(f.B, b) }

// spreadMax is how wide the middle half of the ratios may be, as a part of their median.
const spreadMax = 0.15

// ratios returns A/B by round.
func (f *figure) ratios() (all []float64) {
	for i := range min(len(f.A), len(f.B)) {
		if f.B[i] > 0 {
			all = append(all, f.A[i]/f.B[i])
		}
	}
	return all
}

// ratio returns the median of A/B, and the width of the middle half.
func (f *figure) ratio() (median, spread float64) {
	all := f.ratios()
	if len(all) == 0 {
		return 0, 0
	}
	slices.Sort(all)
	if middle(all) == 0 {
		return 0, 0
	}
	return middle(all), (all[len(all)*3/4] - all[len(all)/4]) / middle(all)
}

// clear reports whether the middle half of the ratios lies on one side of the goal. Then noise does not
// matter.
func (f *figure) clear(goal float64) bool {
	above, all := 0, f.ratios()
	for _, ratio := range all {
		if ratio >= goal {
			above++
		}
	}
	return 4*above <= len(all) || 4*above >= 3*len(all)
}

func middle(sorted []float64) float64 {
	n := len(sorted)
	return (sorted[(n-1)/2] + sorted[n/2]) / 2
}

func median(all []float64) float64 { return middle(slices.Sorted(slices.Values(all))) }

// quickShare is the part of a goal that is enough for a quick run.
const quickShare = 0.8

// reached says in a word whether the figure has reached its goal.
func (f *figure) reached(quick bool) (verdict string, ok bool) {
	ratio, spread := f.ratio()
	goal := f.Goal
	if quick && f.Less {
		goal /= quickShare
	} else if quick {
		goal *= quickShare
	}
	met := ratio >= goal
	if f.Less {
		met = ratio <= goal
	}
	switch {
	case f.Invalid != "":
		return "does not count", false
	case f.Goal == 0:
		return "", true
	case len(f.A) == 0 || len(f.B) == 0:
		return "incomplete", false
	case spread > spreadMax && !quick && !f.ByMedian && !f.clear(goal):
		return "too noisy", false
	case met:
		return "reached", true
	}
	return "missed", false
}

// number formats four significant digits, or all of a larger number's.
func number(v float64) string {
	if v >= 1000 {
		return fmt.Sprintf("%.0f", v)
	}
	return fmt.Sprintf("%.4g", v)
}

// side formats the median of A or B.
func (f *figure) side(values []float64) string {
	if len(values) == 0 {
		return "-"
	}
	return number(median(values)) + " " + f.Unit
}

// judge prints the figures. It returns an error if a goal is missed.
func judge(w io.Writer, figures []*figure, quick bool) error {
	ok := map[string]bool{}
	for _, f := range figures {
		_, ok[f.Name] = f.reached(quick)
	}
	tw := tabwriter.NewWriter(w, 0, 4, 2, ' ', 0)
	fmt.Fprintln(tw, "FIGURE\tMEASURED\tCOMPARED WITH\tRATIO\tGOAL\t\t")
	var missed, invalid []string
	for _, f := range figures {
		verdict, met := f.reached(quick)
		compared, goal := "-", "-"
		if ratio, spread := f.ratio(); len(f.ratios()) > 0 {
			compared = fmt.Sprintf("%.2f ± %.0f %%", ratio, spread*50)
		}
		if f.Goal > 0 {
			goal = fmt.Sprintf("%s %.2f", map[bool]string{true: "≤", false: "≥"}[f.Less], f.Goal)
		}
		fmt.Fprintf(tw, "%s\t%s\t%s\t%s\t%s\t%s\t%s\n", f.Name, f.side(f.A), f.side(f.B), compared, goal, verdict, f.Note)
		if f.Invalid != "" {
			invalid = append(invalid, f.Name+" does not count: "+f.Invalid)
		}
		if !met && !ok[f.Or] {
			missed = append(missed, f.Name)
		}
	}
	if err := tw.Flush(); err != nil {
		return err
	}
	for _, line := range invalid {
		fmt.Fprintln(w, line)
	}
	if len(missed) > 0 {
		return errors.New("goals that were not shown: " + strings.Join(missed, "; "))
	}
	return nil
}
