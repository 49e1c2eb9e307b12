package main

import (
	"cmp"
	"errors"
	"fmt"
	"html"
	"maps"
	"slices"
	"strings"
)

// The chart has no background, and only colors that have contrast on both white and near-black pages.
const (
	chartText    = "#768390"
	chartEtcd    = "#98a1ab"
	chartPontoon = "#1f6feb"
)

// Lengths in the chart are in pixels.
const (
	chartMinWidth = 720
	chartMargin   = 12
	chartHeight   = plotBottom + 50

	panelWidth = 232
	panelGap   = 24

	plotHeight = 160
	plotBottom = 270

	barWidth    = 40
	legendWidth = 24
)

const (
	bold     = `font-weight="600"`
	centered = `text-anchor="middle"`
)

// chartPoint places a figure's rate in the chart.
type chartPoint struct {
	Work string // the title of its panel
	Etcd bool
	// The rate is the total of a number of separate clusters, of which each has Nodes. The chart shows their mean.
	Nodes, Clusters int
	Conditions      string
}

// chartPanel has the rates of one workload.
type chartPanel struct {
	title   string
	pontoon map[int]float64 // by number of nodes
	etcd    float64
}

// chart draws an SVG image with a panel for each workload. A panel has a bar for each size of Pontoon's cluster, and
// etcd as a line.
func chart(figures []*figure) ([]byte, error) {
	panels, conditions, err := chartPanels(figures)
	if err != nil {
		return nil, err
	}
	width := max(chartMinWidth, 2*chartMargin+len(panels)*panelWidth)
	const title = "Operations per second, by number of nodes"

	var c canvas
	fmt.Fprintf(&c, `<svg xmlns="http://www.w3.org/2000/svg" width="%d" height="%d" viewBox="0 0 %[1]d %[2]d" role="img" `+
		`font-family="-apple-system, 'Segoe UI', Helvetica, Arial, sans-serif" font-size="13" fill="%s">`+"\n<title>%s</title>\n",
		width, chartHeight, chartText, title)
	c.text(chartMargin, 22, bold+` font-size="16"`, title)
	c.legend()
	for i, p := range panels {
		c.panel(chartMargin+i*panelWidth, p)
	}
	c.text(chartMargin, chartHeight-8, `font-size="12"`, conditions)
	c.WriteString("</svg>\n")
	return []byte(c.String()), nil
}

// chartPanels groups the figures that belong in the chart by their workload. Of several for one bar, the last is drawn.
func chartPanels(figures []*figure) (panels []*chartPanel, conditions string, err error) {
	for _, f := range figures {
		if f.Chart == nil {
			continue
		}
		if f.Invalid != "" {
			return nil, "", fmt.Errorf("failed to draw the chart: %s does not count: %s", f.Name, f.Invalid)
		}
		conditions = cmp.Or(conditions, f.Chart.Conditions)
		if f.Chart.Conditions != conditions {
			return nil, "", fmt.Errorf("failed to draw the chart: %s was measured with %q, and others with %q",
				f.Name, f.Chart.Conditions, conditions)
		}
		at := slices.IndexFunc(panels, func(p *chartPanel) bool { return p.title == f.Chart.Work })
		if at < 0 {
			at = len(panels)
			panels = append(panels, &chartPanel{title: f.Chart.Work, pontoon: map[int]float64{}})
		}
		rate := median(f.A) / float64(f.Chart.Clusters)
		if f.Chart.Etcd {
			panels[at].etcd = rate
		} else {
			panels[at].pontoon[f.Chart.Nodes] = rate
		}
	}
	incomplete := func(p *chartPanel) bool { return p.etcd == 0 || len(p.pontoon) == 0 }
	if len(panels) == 0 || slices.ContainsFunc(panels, incomplete) {
		return nil, "", errors.New("failed to draw the chart: expected results of the mode scale, with Pontoon and etcd for each workload")
	}
	return panels, conditions, nil
}

// canvas collects the elements of a chart.
type canvas struct{ strings.Builder }

func (c *canvas) legend() {
	const baseline = 47
	const etcdLeft = chartMargin + 110
	c.bar(chartMargin, baseline, legendWidth, 10)
	c.text(chartMargin+legendWidth+6, baseline, "", "Pontoon")
	c.etcdLine(etcdLeft, baseline-5, legendWidth)
	c.text(etcdLeft+legendWidth+6, baseline, "", "etcd, 3 members")
}

// panel draws one workload. Each panel has its own scale, which starts at zero.
func (c *canvas) panel(left int, p *chartPanel) {
	highest := p.etcd
	for _, rate := range p.pontoon {
		highest = max(highest, rate)
	}
	heightOf := func(rate float64) int { return int(plotHeight * rate / highest) }

	c.text(left, plotBottom-plotHeight-30, "", fmt.Sprintf("%s (etcd: %.0f)", p.title, p.etcd))
	const plotWidth = panelWidth - panelGap
	slot := plotWidth / len(p.pontoon)
	for i, nodes := range slices.Sorted(maps.Keys(p.pontoon)) {
		center := left + i*slot + slot/2
		rate := p.pontoon[nodes]
		c.bar(center-barWidth/2, plotBottom, barWidth, heightOf(rate))
		c.text(center, plotBottom-heightOf(rate)-5, bold+" "+centered, fmt.Sprintf("%.0f", rate))
		c.text(center, plotBottom+16, centered, fmt.Sprintf("%d nodes", nodes))
	}
	c.etcdLine(left, plotBottom-heightOf(p.etcd), plotWidth)
}

func (c *canvas) text(x, y int, attributes, text string) {
	fmt.Fprintf(c, `<text x="%d" y="%d" %s>%s</text>`+"\n", x, y, attributes, html.EscapeString(text))
}

func (c *canvas) bar(left, bottom, width, height int) {
	fmt.Fprintf(c, `<rect x="%d" y="%d" width="%d" height="%d" fill="%s"/>`+"\n", left, bottom-height, width, height, chartPontoon)
}

func (c *canvas) etcdLine(left, y, width int) {
	fmt.Fprintf(c, `<line x1="%d" x2="%d" y1="%d" y2="%[3]d" stroke="%s" stroke-width="3" stroke-dasharray="6 3"/>`+"\n",
		left, left+width, y, chartEtcd)
}
