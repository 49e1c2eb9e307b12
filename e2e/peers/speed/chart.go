package main

import (
	"errors"
	"fmt"
	"html"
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

// chartPoint places a figure in the chart.
type chartPoint struct {
	Work       string // the title of its panel
	Nodes      int    // of the Pontoon cluster
	Theirs     string // what the line of etcd stands for
	Conditions string
}

// addToChart labels a comparison with etcd for the chart. A workload without a title is left out.
func (c *comparison) addToChart(f *figure, title string, ours cell, theirs string) {
	if title == "" {
		return
	}
	f.Chart = &chartPoint{
		Work:       title,
		Nodes:      ours.nodes,
		Theirs:     theirs,
		Conditions: c.conditions(ours.callers, len(f.A)),
	}
}

// chart draws an SVG image with a panel for each workload. A panel has a bar for each size of Pontoon's cluster, and
// etcd as a line.
func chart(figures []*figure) ([]byte, error) {
	panels, err := chartPanels(figures)
	if err != nil {
		return nil, err
	}
	// The last point is the largest cluster. The smallest one may have been measured with fewer callers.
	labels := panels[0][len(panels[0])-1].Chart
	width := max(chartMinWidth, 2*chartMargin+len(panels)*panelWidth)
	const title = "Operations per second, by number of nodes"

	var c canvas
	fmt.Fprintf(&c, `<svg xmlns="http://www.w3.org/2000/svg" width="%d" height="%d" viewBox="0 0 %[1]d %[2]d" role="img" `+
		`font-family="-apple-system, 'Segoe UI', Helvetica, Arial, sans-serif" font-size="13" fill="%s">`+"\n<title>%s</title>\n",
		width, chartHeight, chartText, title)
	c.text(chartMargin, 22, bold+` font-size="16"`, title)
	c.legend(labels.Theirs)
	for i, points := range panels {
		c.panel(chartMargin+i*panelWidth, points)
	}
	c.text(chartMargin, chartHeight-8, `font-size="12"`, labels.Conditions)
	c.WriteString("</svg>\n")
	return []byte(c.String()), nil
}

// chartPanels groups the figures that belong in the chart by their workload.
func chartPanels(figures []*figure) ([][]*figure, error) {
	var panels [][]*figure
	for _, f := range figures {
		if f.Chart == nil {
			continue
		}
		if f.Invalid != "" {
			return nil, fmt.Errorf("failed to draw the chart: %s does not count: %s", f.Name, f.Invalid)
		}
		sameWork := func(points []*figure) bool { return points[0].Chart.Work == f.Chart.Work }
		if i := slices.IndexFunc(panels, sameWork); i >= 0 {
			panels[i] = append(panels[i], f)
		} else {
			panels = append(panels, []*figure{f})
		}
	}
	if len(panels) == 0 {
		return nil, errors.New("failed to draw the chart: expected results of scale or separate, with etcd")
	}
	return panels, nil
}

// canvas collects the elements of a chart.
type canvas struct{ strings.Builder }

func (c *canvas) legend(theirs string) {
	const baseline = 47
	const etcdLeft = chartMargin + 110
	c.bar(chartMargin, baseline, legendWidth, 10)
	c.text(chartMargin+legendWidth+6, baseline, "", "Pontoon")
	c.etcdLine(etcdLeft, baseline-5, legendWidth)
	c.text(etcdLeft+legendWidth+6, baseline, "", theirs)
}

// panel draws one workload. Each panel has its own scale, which starts at zero.
func (c *canvas) panel(left int, points []*figure) {
	etcd := median(points[0].B)
	highest := max(etcd, 1)
	for _, f := range points {
		highest = max(highest, median(f.A))
	}
	heightOf := func(rate float64) int { return int(plotHeight * rate / highest) }

	c.text(left, plotBottom-plotHeight-30, "", fmt.Sprintf("%s (etcd: %.0f)", points[0].Chart.Work, etcd))
	const plotWidth = panelWidth - panelGap
	slot := plotWidth / len(points)
	for i, f := range points {
		center := left + i*slot + slot/2
		rate := median(f.A)
		c.bar(center-barWidth/2, plotBottom, barWidth, heightOf(rate))
		c.text(center, plotBottom-heightOf(rate)-5, bold+" "+centered, fmt.Sprintf("%.0f", rate))
		c.text(center, plotBottom+16, centered, fmt.Sprintf("%d nodes", f.Chart.Nodes))
	}
	c.etcdLine(left, plotBottom-heightOf(etcd), plotWidth)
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
