package main

import (
	"encoding/xml"
	"errors"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
)

// TestReadmeSurvivesAPart spoils the first part in each possible way. It also parses the flags of all parts.
func TestReadmeSurvivesAPart(t *testing.T) {
	for want, spoil := range map[string]func(*figure) error{
		"":                 func(f *figure) error { f.Goal = 100; return nil },
		"a node exited":    func(*figure) error { return errors.New("a node exited") },
		"was not measured": func(f *figure) error { f.Name += "-skew"; return nil },
		"1 of 3 rounds":    func(f *figure) error { f.A, f.B = f.A[:1], f.B[:1]; return nil },
		"a gap":            func(f *figure) error { f.Invalid = "a gap"; return nil },
	} {
		o, parts := &options{rounds: 3, json: filepath.Join(t.TempDir(), "all.json")}, 0
		var out strings.Builder
		err := o.publish(&out, func(args []string, rounds int) (figures []*figure, err error) {
			m, err := findMode(args)
			noError(t, err)
			noError(t, failure(parseFlags(m, args[1:])))
			for _, row := range readmeParts[parts].rows {
				figures = append(figures, &figure{Name: row, A: slices.Repeat([]float64{6}, rounds), B: slices.Repeat([]float64{4}, rounds)})
			}
			if parts++; parts == 1 {
				return figures, spoil(figures[0])
			}
			noError(t, failure(readFigures(o.json)))
			return figures, nil
		})
		if (err == nil) != (want == "") || !strings.Contains(out.String(), want) ||
			!strings.Contains(out.String(), "| all ranges | 6  | 4  | 1.50 |") {
			t.Errorf("%v, want %q and the last part in:\n%s", err, want, &out)
		}
	}
}

func TestChartFromSavedFigures(t *testing.T) {
	saved, drawn := filepath.Join(t.TempDir(), "scale.json"), filepath.Join(t.TempDir(), "scale.svg")
	c := newComparison(scaleOptions(t, "-json", saved), goodMatrix())
	for _, s := range c.separate() {
		c.samples.add(cell{s, "put", 2400}, sample{perSecond: 2001})
	}
	noError(t, c.o.write(c.figures()))
	noError(t, run([]string{"readme", "-from", saved, "-svg", drawn}))
	var image struct {
		Bars []struct {
			Width int `xml:"width,attr"`
		} `xml:"rect"`
		Texts []string `xml:"text"`
	}
	text, err := os.ReadFile(drawn)
	noError(t, err)
	noError(t, xml.Unmarshal(text, &image))
	if len(image.Bars) != 4 || image.Bars[2].Width != 2*image.Bars[3].Width || // two are the legend
		!strings.Contains(strings.Join(image.Texts, "|"), "4 etcd clusters of 3 nodes, in total|Puts|4002 (2.0×)|2001|") {
		t.Errorf("the chart has %+v", image)
	}
	c.samples[cell{largeSetup, "put", 2400}][0].fault = "a gap"
	if _, err := chart(c.figures()); err == nil {
		t.Error("a figure that does not count is drawn")
	}
}
