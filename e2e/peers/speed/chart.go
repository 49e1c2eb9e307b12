package main

import (
	"errors"
	"fmt"
	"html"
	"strings"
)

// The chart has no background, and only colors that have contrast on both white and near-black pages.
const (
	chartText = "#768390"
	chartEtcd = "#98a1ab"

	barWidth, barGap, groupGap = 62, 4, 44
	chartMargin                = 12
	chartHeight, plotHeight    = 350, 180
	chartBaseline              = 240
	chartWidthMin              = 680 // for the captions
)

// scalePoint says where a figure belongs in the chart.
type scalePoint struct {
	Conditions string // the chart's caption
	Panel      string // its second line, about the callers
	Work       string // its title
	Nodes      int
}

// groupBy divides the figures of the chart into groups, in the order of their first figures.
func groupBy(figures []*figure, key func(*scalePoint) string) (groups [][]*figure) {
	index := map[string]int{}
	for _, f := range figures {
		if f.Scale == nil {
			continue
		}
		i, ok := index[key(f.Scale)]
		if !ok {
			i, index[key(f.Scale)], groups = len(groups), len(groups), append(groups, nil)
		}
		groups[i] = append(groups[i], f)
	}
	return groups
}

// chart draws the figures of the scale mode as an SVG image. It has a group of bars for each workload.
func chart(figures []*figure) ([]byte, error) {
	panels := groupBy(figures, func(p *scalePoint) string { return p.Panel })
	if len(panels) == 0 {
		return nil, errors.New("failed to draw the chart: expected results of the scale mode")
	}
	figures = panels[0] // files of version 0.4.0 have a second panel
	highest, invalid := 1.0, false
	for _, f := range figures {
		ratio, _ := f.ratio()
		highest, invalid = max(highest, ratio), invalid || f.Invalid != ""
	}
	groups := groupBy(figures, func(p *scalePoint) string { return p.Work })
	groupWidth := (len(groups[0])+1)*(barWidth+barGap) - barGap
	step := groupWidth + groupGap
	width := max(chartWidthMin, 2*chartMargin+len(groups)*step-groupGap)
	const title = "Throughput by number of Pontoon nodes, as a multiple of etcd's"

	c := &canvas{perUnit: plotHeight / highest}
	fmt.Fprintf(c, `<svg xmlns="http://www.w3.org/2000/svg" width="%d" height="%d" viewBox="0 0 %[1]d %[2]d" role="img" `+
		`font-family="-apple-system, 'Segoe UI', Helvetica, Arial, sans-serif" font-size="12" fill="%s">`+"\n<title>%s</title>\n",
		width, chartHeight, chartText, title)
	c.text(chartMargin, 22, `font-size="16" font-weight="600"`, title)
	for i, group := range groups {
		c.group(chartMargin+i*step, groupWidth, group)
	}
	c.text(chartMargin, chartHeight-40, "", figures[0].Scale.Conditions)
	c.text(chartMargin, chartHeight-23, "", figures[0].Scale.Panel)
	if invalid {
		c.text(chartMargin, chartHeight-6, "", "* Does not count: a check failed")
	}
	c.WriteString("</svg>\n")
	return []byte(c.String()), nil
}

// canvas collects the elements of a chart.
type canvas struct {
	strings.Builder
	perUnit float64 // the height of etcd's bar
}

const centered = `text-anchor="middle"`

func (c *canvas) text(x, y int, attributes, text string) {
	fmt.Fprintf(c, `<text x="%d" y="%d" %s>%s</text>`+"\n", x, y, attributes, html.EscapeString(text))
}

// group draws one workload: etcd's bar, and then a bar for each node count.
func (c *canvas) group(x, width int, figures []*figure) {
	c.bar(x, 1, fmt.Sprintf(`fill="%s"`, chartEtcd), "1×", "etcd")
	for i, f := range figures {
		ratio, _ := f.ratio()
		deep := float64(i+1) / float64(len(figures)) // more nodes, deeper blue
		paint := fmt.Sprintf(`fill="#%02x%02x%02x"`, int(160-129*deep), int(205-94*deep), int(250-15*deep))
		label := fmt.Sprintf("%.1f×", ratio)
		if f.Invalid != "" {
			paint, label = paint+` fill-opacity="0.35"`, label+"*"
		}
		c.bar(x+(i+1)*(barWidth+barGap), ratio, paint, label, fmt.Sprint(f.Scale.Nodes, " nodes"))
	}
	fmt.Fprintf(c, `<path d="M%d %d.5h%d" stroke="%s"/>`+"\n", x, chartBaseline, width, chartText)
	c.text(x+width/2, chartBaseline+40, centered+` font-size="13" font-weight="600"`, figures[0].Scale.Work)
}

func (c *canvas) bar(x int, ratio float64, paint, above, below string) {
	height := int(ratio*c.perUnit + 0.5)
	fmt.Fprintf(c, `<rect x="%d" y="%d" width="%d" height="%d" %s/>`+"\n", x, chartBaseline-height, barWidth, height, paint)
	c.text(x+barWidth/2, chartBaseline-height-6, centered+` font-size="13" font-weight="600"`, above)
	c.text(x+barWidth/2, chartBaseline+17, centered, below)
}
