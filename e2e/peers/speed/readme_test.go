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
			!strings.Contains(out.String(), "| idle, leader | 6  | 4  | 1.50 |") {
			t.Errorf("%v, want %q and the last part in:\n%s", err, want, &out)
		}
	}
}

// chartImage is what a test reads of a chart. The first bar and the first line are the legend.
type chartImage struct {
	Bars []struct {
		Height int `xml:"height,attr"`
	} `xml:"rect"`
	Lines []struct {
		Y int `xml:"y1,attr"`
	} `xml:"line"`
	Texts []string `xml:"text"`
}

// drawSaved saves a comparison's figures, and draws the chart from that file.
func drawSaved(t *testing.T, c *comparison) (image chartImage) {
	t.Helper()
	c.o.json = filepath.Join(t.TempDir(), "scale.json")
	drawn := filepath.Join(t.TempDir(), "scale.svg")
	noError(t, c.o.write(c.figures()))
	noError(t, run([]string{"readme", "-from", c.o.json, "-svg", drawn}))
	text, err := os.ReadFile(drawn)
	noError(t, err)
	noError(t, xml.Unmarshal(text, &image))
	return image
}

func (image chartImage) expectTexts(t *testing.T, texts ...string) {
	t.Helper()
	all := strings.Join(image.Texts, "|")
	for _, want := range texts {
		if !strings.Contains(all, want) {
			t.Errorf("the chart lacks %q in %q", want, all)
		}
	}
}

func TestChartShowsEachSizeBesideEtcd(t *testing.T) {
	c := newComparison(scaleOptions(t), goodMatrix())
	image := drawSaved(t, c)
	// etcd is drawn at its best number of callers, not at the highest.
	image.expectTexts(t, "etcd, 3 members|Puts (etcd: 1000)|2000|3 nodes|4002|12 nodes|", "10% of a core per node")

	etcd := plotBottom - image.Lines[1].Y
	heights := []int{etcd, image.Bars[1].Height, image.Bars[2].Height}
	if want := []int{39, 79, 160}; !slices.Equal(heights, want) {
		t.Errorf("etcd and the two sizes are %v pixels high, want %v", heights, want)
	}

	c.samples[cell{largeSetup, "put", 2400}][0].fault = "a gap"
	if _, err := chart(c.figures()); err == nil {
		t.Error("a figure that does not count is drawn")
	}
}

func TestChartOfSeparateClusters(t *testing.T) {
	samples := matrix{}
	c := newComparison(scaleOptions(t), samples)
	c.equalOnly = true
	samples.add(cell{largeSetup, "put", 2400}, sample{perSecond: 4002})
	samples.add(cell{c.separate()[0], "put", 2400}, sample{perSecond: 2001})
	drawSaved(t, c).expectTexts(t, "4 etcd clusters of 3 members, in total|Puts (etcd: 2001)|4002|12 nodes|")
}
