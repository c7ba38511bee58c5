package main

import (
	"fmt"
	"html"
	"strings"
)

// chart is a grouped horizontal bar chart. It is legible on both light and dark backgrounds.
type chart struct {
	title          string
	series         []string // legend label of each bar in a group
	groups         []chartGroup
	referenceValue float64 // value at which a reference line is drawn
	referenceLabel string
}

type chartGroup struct {
	label string
	bars  []chartBar // one bar per series
}

type chartBar struct {
	length float64
	text   string // label at the end of the bar; a bar without a label is omitted
}

const (
	chartWidth       = 760
	chartLabelWidth  = 150 // width of the labels to the left of the bars
	chartNumberWidth = 80  // width of the number to the right of the longest bar
	chartBarHeight   = 13
	chartGap         = 12 // space between groups
	chartTop         = 62
)

// chartColours can be distinguished with red-green colour blindness.
var chartColours = []struct{ light, dark string }{
	{"#1f5fbf", "#6ea8fe"}, {"#d9822b", "#f0a35e"}, {"#57606a", "#c9d1d9"},
}

func (c chart) svg() string {
	longest, height := c.referenceValue, float64(chartTop)
	for _, g := range c.groups {
		height += float64(len(g.bars)*chartBarHeight + chartGap)
		for _, b := range g.bars {
			longest = max(longest, b.length)
		}
	}
	scale := (chartWidth - chartLabelWidth - chartNumberWidth) / longest
	var b strings.Builder
	b.WriteString(svgHead(c.title, c.series, height))
	if c.referenceValue > 0 {
		x := chartLabelWidth + c.referenceValue*scale
		fmt.Fprintf(&b, `<line x1="%.1f" y1="%d" x2="%.1f" y2="%.0f"/><text class="unit" x="%.1f" y="%d">%s</text>`+"\n",
			x, chartTop-6, x, height-chartGap, x, chartTop-9, html.EscapeString(c.referenceLabel))
	}
	y := float64(chartTop)
	for _, g := range c.groups {
		middle := y + float64(len(g.bars)*chartBarHeight)/2 + 4
		fmt.Fprintf(&b, `<text class="group" x="%d" y="%.1f">%s</text>`+"\n", chartLabelWidth-8, middle, html.EscapeString(g.label))
		for i, bar := range g.bars {
			if bar.text != "" {
				fmt.Fprintf(&b, `<rect class="c%d" x="%d" y="%.1f" width="%.1f" height="%d"/>`,
					i, chartLabelWidth, y, max(bar.length*scale, 1), chartBarHeight-2)
				fmt.Fprintf(&b, `<text x="%.1f" y="%.1f">%s</text>`+"\n",
					chartLabelWidth+bar.length*scale+5, y+10, html.EscapeString(bar.text))
			}
			y += chartBarHeight
		}
		y += chartGap
	}
	return b.String() + "</svg>\n"
}

// svgHead begins a picture with its style, title and legend.
func svgHead(title string, series []string, height float64) string {
	var b strings.Builder
	fmt.Fprintf(&b, `<svg xmlns="http://www.w3.org/2000/svg" viewBox="0 0 %d %.0f" role="img" aria-label="%s">`+"\n",
		chartWidth, height, html.EscapeString(title))
	b.WriteString(svgStyle(len(series)))
	fmt.Fprintf(&b, `<text class="title" x="0" y="16">%s</text>`+"\n", html.EscapeString(title))
	for i, name := range series {
		x := i * chartWidth / len(series)
		fmt.Fprintf(&b, `<rect class="c%d" x="%d" y="28" width="10" height="10"/><text x="%d" y="37">%s</text>`+"\n",
			i, x, x+15, html.EscapeString(name))
	}
	return b.String()
}

func svgStyle(colours int) string {
	light, dark := "", ""
	for i := range colours {
		colour := chartColours[i%len(chartColours)]
		light += fmt.Sprintf(".c%d{fill:%s}.s%[1]d{stroke:%[2]s}", i, colour.light)
		dark += fmt.Sprintf(".c%d{fill:%s}.s%[1]d{stroke:%[2]s}", i, colour.dark)
	}
	return "<style>text{font:11px system-ui,sans-serif;fill:#24292f}.title{font-size:14px;font-weight:600}" +
		".group{text-anchor:end}.unit{text-anchor:middle}line{stroke:#24292f;stroke-dasharray:3 3}" + light +
		"@media(prefers-color-scheme:dark){text{fill:#e6edf3}line{stroke:#e6edf3}" + dark + "}</style>\n"
}
