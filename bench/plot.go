package main

import (
	"fmt"
	"html"
	"math"
	"slices"
	"strings"
)

// plot shows times against sizes, in panels with a common logarithmic axis of time.
type plot struct {
	title  string
	panels []string
	sizes  []int // they are drawn at equal distances
	lines  []plotLine
}

type plotLine struct {
	label   string
	seconds [][]float64 // by panel and size
}

const (
	plotLeft   = 58
	plotTop    = 76
	plotBottom = 286
	plotGap    = 20 // between panels
	plotInset  = 30 // from the edge of a panel to its outer points
	// plotSecondsMin is the lowest possible end of the axis.
	plotSecondsMin = 1e-6
)

func logSeconds(s float64) float64 { return math.Log10(max(s, plotSecondsMin)) }

// decades returns the exponents of the powers of ten that enclose all times.
func (p plot) decades() (low, high int) {
	var all []float64
	for _, line := range p.lines {
		all = append(all, slices.Concat(line.seconds...)...)
	}
	return int(math.Floor(logSeconds(slices.Min(all)))), int(math.Floor(logSeconds(slices.Max(all)))) + 1
}

func formatDecade(exponent int) string {
	if exponent >= 0 {
		return fmt.Sprintf("%g s", math.Pow10(exponent))
	}
	return fmt.Sprintf("%g ms", math.Pow10(exponent+3))
}

func (p plot) svg() string {
	var labels []string
	for _, line := range p.lines {
		labels = append(labels, line.label)
	}
	var b strings.Builder
	b.WriteString(svgHead(p.title, labels, plotBottom+24))
	low, high := p.decades()
	y := func(exponent float64) float64 {
		return plotBottom - (exponent-float64(low))/float64(high-low)*(plotBottom-plotTop)
	}
	for exponent := low; exponent <= high; exponent++ {
		fmt.Fprintf(&b, `<text class="group" x="%d" y="%.1f">%s</text>`+"\n", plotLeft, y(float64(exponent))+4, formatDecade(exponent))
	}
	width := (chartWidth-plotLeft)/len(p.panels) - plotGap
	for panel, title := range p.panels {
		left := plotLeft + plotGap/2 + panel*(width+plotGap)
		x := func(size int) int { return left + plotInset + size*(width-2*plotInset)/(len(p.sizes)-1) }
		fmt.Fprintf(&b, `<text class="unit" x="%d" y="%d">%s</text>`+"\n", left+width/2, plotTop-10, html.EscapeString(title))
		for exponent := low; exponent <= high; exponent++ {
			fmt.Fprintf(&b, `<path stroke="#888" stroke-opacity=".3" d="M%d %.1fh%d"/>`+"\n", left, y(float64(exponent)), width)
		}
		for i, size := range p.sizes {
			fmt.Fprintf(&b, `<text class="unit" x="%d" y="%d">%s</text>`+"\n", x(i), plotBottom+16, formatCount(float64(size)))
		}
		for colour, line := range p.lines {
			var points []string
			for i, s := range line.seconds[panel] {
				points = append(points, fmt.Sprintf("%d,%.1f", x(i), y(logSeconds(s))))
				fmt.Fprintf(&b, `<circle class="c%d" cx="%d" cy="%.1f" r="3.5"/>`, colour, x(i), y(logSeconds(s)))
			}
			fmt.Fprintf(&b, `<polyline class="s%d" fill="none" stroke-width="2" points="%s"/>`+"\n", colour, strings.Join(points, " "))
		}
	}
	return b.String() + "</svg>\n"
}
