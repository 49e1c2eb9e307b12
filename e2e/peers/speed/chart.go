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
	chartText = "#768390"
	chartEtcd = "#98a1ab"

	barWidth, barGap, groupGap = 28, 3, 24
	chartMargin                = 12
	plotTop, plotHeight        = 78, 210
	chartWidthMin              = 640 // for the captions
)

// chart draws the figures of the scale mode as an SVG image: a group of bars for each workload.
func chart(figures []*figure) ([]byte, error) {
	var groups [][]*figure
	highest := 1.0
	for _, f := range figures {
		if f.Scale == nil {
			continue
		}
		if n := len(groups); n == 0 || groups[n-1][0].Scale.Work != f.Scale.Work {
			groups = append(groups, nil)
		}
		groups[len(groups)-1] = append(groups[len(groups)-1], f)
		ratio, _ := f.ratio()
		highest = max(highest, ratio)
	}
	if len(groups) == 0 {
		return nil, errors.New("failed to draw the chart: expected results of the scale mode")
	}
	first := groups[0][0]
	groupWidth := (len(groups[0])+1)*(barWidth+barGap) - barGap
	step := max(groupWidth, 120) + groupGap // a workload's title must fit
	width, height := max(chartWidthMin, 2*chartMargin+len(groups)*step-groupGap), plotTop+plotHeight+68
	title := fmt.Sprintf("Throughput by number of Pontoon nodes, as a multiple of %d etcd members", first.Scale.EtcdMembers)

	c := &canvas{perUnit: plotHeight / highest}
	fmt.Fprintf(c, `<svg xmlns="http://www.w3.org/2000/svg" width="%d" height="%d" viewBox="0 0 %[1]d %[2]d" role="img" `+
		`font-family="-apple-system, 'Segoe UI', Helvetica, Arial, sans-serif" font-size="12" fill="%s">`+"\n<title>%s</title>\n",
		width, height, chartText, title)
	c.text(chartMargin, 22, `font-size="16" font-weight="600"`, title)
	c.text(chartMargin, 42, "", fmt.Sprintf("%g%% of a core per node, %d ranges, %d replicas, %s keys, median of %d rounds",
		first.Scale.Quota, first.Scale.Ranges, first.Scale.Replicas, first.Scale.Distribution, len(first.A)))
	for i, group := range groups {
		c.group(chartMargin+i*step+(step-groupGap-groupWidth)/2, groupWidth, group)
	}
	if slices.ContainsFunc(slices.Concat(groups...), func(f *figure) bool { return f.Invalid != "" }) {
		c.text(chartMargin, height-6, "", "* Does not count: the nodes did not use their quota, or a check failed")
	}
	c.WriteString("</svg>\n")
	return []byte(c.String()), nil
}

// canvas collects the elements of a chart.
type canvas struct {
	strings.Builder
	perUnit float64 // the height of etcd's bar
}

const (
	baseline = plotTop + plotHeight
	centered = `text-anchor="middle"`
)

func (c *canvas) text(x, y int, attributes, text string) {
	fmt.Fprintf(c, `<text x="%d" y="%d" %s>%s</text>`+"\n", x, y, attributes, html.EscapeString(text))
}

// group draws one workload: etcd's bar, and then a bar for each node count.
func (c *canvas) group(x, width int, figures []*figure) {
	c.bar(x, 1, fmt.Sprintf(`fill="%s"`, chartEtcd), "1", "etcd")
	for i, f := range figures {
		ratio, _ := f.ratio()
		deep := float64(i+1) / float64(len(figures)) // more nodes, deeper blue
		paint := fmt.Sprintf(`fill="#%02x%02x%02x"`, int(160-129*deep), int(205-94*deep), int(250-15*deep))
		label := fmt.Sprintf("%.1f", ratio)
		if f.Invalid != "" {
			paint, label = paint+` fill-opacity="0.35"`, label+"*"
		}
		c.bar(x+(i+1)*(barWidth+barGap), ratio, paint, label, fmt.Sprint(f.Scale.Nodes))
	}
	fmt.Fprintf(c, `<path d="M%d %d.5h%d" stroke="%s"/>`+"\n", x, baseline, width, chartText)
	c.text(x+width/2, baseline+40, centered+` font-size="13" font-weight="600"`, figures[0].Scale.Work)
}

func (c *canvas) bar(x int, ratio float64, paint, above, below string) {
	height := int(ratio*c.perUnit + 0.5)
	fmt.Fprintf(c, `<rect x="%d" y="%d" width="%d" height="%d" %s/>`+"\n", x, baseline-height, barWidth, height, paint)
	c.text(x+barWidth/2, baseline-height-6, centered+` font-size="13" font-weight="600"`, above)
	c.text(x+barWidth/2, baseline+17, centered, below)
}
