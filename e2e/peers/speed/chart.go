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
	chartText, chartEtcd, chartPontoon = "#768390", "#98a1ab", "#1f6feb"

	chartWidth, chartMargin = 720, 12
	plotLeft, plotTop       = 130, 68
	plotWidth               = 440
	barHeight, rowHeight    = 17, 50

	bold = `font-weight="600"`
)

// chartRow labels a figure that belongs in the chart.
type chartRow struct{ Work, Ours, Theirs, Conditions string }

// chart draws an SVG image with a pair of bars for each workload: one Pontoon cluster, and separate etcd clusters.
func chart(figures []*figure) ([]byte, error) {
	figures = slices.DeleteFunc(slices.Clone(figures), func(f *figure) bool { return f.Chart == nil })
	if len(figures) == 0 {
		return nil, errors.New("failed to draw the chart: expected results of separate etcd clusters")
	}
	highest := 1.0
	for _, f := range figures {
		if f.Invalid != "" {
			return nil, fmt.Errorf("failed to draw the chart: %s does not count: %s", f.Name, f.Invalid)
		}
		highest = max(highest, median(f.A), median(f.B))
	}
	const title = "Operations per second on equal hardware"
	labels, bottom := figures[0].Chart, plotTop+len(figures)*rowHeight
	var c canvas
	fmt.Fprintf(&c, `<svg xmlns="http://www.w3.org/2000/svg" width="%d" height="%d" viewBox="0 0 %[1]d %[2]d" role="img" `+
		`font-family="-apple-system, 'Segoe UI', Helvetica, Arial, sans-serif" font-size="13" fill="%s">`+"\n<title>%s</title>\n",
		chartWidth, bottom+20, chartText, title)
	c.text(chartMargin, 22, bold+` font-size="16"`, title)
	c.bar(chartMargin, 35, barHeight, chartPontoon, "", labels.Ours)
	c.bar(chartMargin+260, 35, barHeight, chartEtcd, "", labels.Theirs)
	for i, f := range figures {
		y, ours, theirs := plotTop+i*rowHeight, median(f.A), median(f.B)
		ratio, _ := f.ratio()
		c.text(chartMargin, y+barHeight+5, bold, f.Chart.Work)
		c.bar(plotLeft, y, int(plotWidth*ours/highest), chartPontoon, bold, fmt.Sprintf("%.0f (%.1f×)", ours, ratio))
		c.bar(plotLeft, y+barHeight+2, int(plotWidth*theirs/highest), chartEtcd, "", fmt.Sprintf("%.0f", theirs))
	}
	c.text(chartMargin, bottom+10, `font-size="12"`, labels.Conditions)
	c.WriteString("</svg>\n")
	return []byte(c.String()), nil
}

// canvas collects the elements of a chart.
type canvas struct{ strings.Builder }

func (c *canvas) text(x, y int, attributes, text string) {
	fmt.Fprintf(c, `<text x="%d" y="%d" %s>%s</text>`+"\n", x, y, attributes, html.EscapeString(text))
}

func (c *canvas) bar(x, y, width int, color, labelAttributes, label string) {
	fmt.Fprintf(c, `<rect x="%d" y="%d" width="%d" height="%d" fill="%s"/>`+"\n", x, y, width, barHeight, color)
	c.text(x+width+6, y+barHeight-4, labelAttributes, label)
}
