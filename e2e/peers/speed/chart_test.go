package main

import (
	"encoding/xml"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
)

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

// drawParts saves the results of several runs, and draws one chart from their files.
func drawParts(t *testing.T, parts ...*scaleResults) (image chartImage, err error) {
	t.Helper()
	var files []string
	for _, r := range parts {
		r.o.json = filepath.Join(t.TempDir(), "scale.json")
		noError(t, r.o.write(r.figures()))
		files = append(files, r.o.json)
	}
	drawn := filepath.Join(t.TempDir(), "scale.svg")
	if err := run([]string{"scale", "-from", strings.Join(files, ","), "-svg", drawn}); err != nil {
		return image, err
	}
	text, err := os.ReadFile(drawn)
	noError(t, err)
	noError(t, xml.Unmarshal(text, &image))
	return image, nil
}

func TestChartCombinesRuns(t *testing.T) {
	nine := resultsOf(t, "scale")
	nine.addPuts(grownNine, 7000, 8000, 9000)
	nine.addPuts(tenantNine, 5500)
	nine.addPuts(separateNine, 6000)
	nine.addPuts(etcdNine, 1500)
	spoiled := resultsOf(t, "scale")
	spoiled.addPuts(system{"pontoon", 6, grownLayout}, 0)
	repeated := resultsOf(t, "scale")
	repeated.addPuts(system{"pontoon", 6, grownLayout}, 4000)

	image, err := drawParts(t, nine, spoiled, repeated)
	noError(t, err)
	// Three nodes and etcd are a third of the separate clusters.
	const want = "Puts (etcd: 500)|2000|3 nodes|4000|6 nodes|8000|9 nodes|Each node has 10% of a core, 500 callers"
	if got := strings.Join(image.Texts, "|"); !strings.Contains(got, want) {
		t.Errorf("the chart lacks %q in %q", want, got)
	}
	heights := []int{plotBottom - image.Lines[1].Y, image.Bars[1].Height, image.Bars[2].Height, image.Bars[3].Height}
	if want := []int{10, 40, 80, 160}; !slices.Equal(heights, want) {
		t.Errorf("etcd and the three sizes are %v pixels high, want %v", heights, want)
	}

	otherQuota := resultsOf(t, "scale -quota 12")
	otherQuota.addPuts(system{"pontoon", 6, grownLayout}, 4000)
	for reason, parts := range map[string][]*scaleResults{
		"failed to draw the chart: put@500: 6 nodes does not count": {nine, spoiled},
		"12% of a core":         {nine, otherQuota},
		"with Pontoon and etcd": {repeated},
	} {
		if _, err := drawParts(t, parts...); err == nil || !strings.Contains(err.Error(), reason) {
			t.Errorf("got %v, want %q", err, reason)
		}
	}
}
