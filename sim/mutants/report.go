package main

import (
	"cmp"
	"fmt"
	"io"
	"slices"
	"strconv"
	"strings"
	"text/tabwriter"
	"time"
)

// seedsNeeded returns the number of seeds that each search needed to find the bug, or zero if that search failed.
func (s *target) seedsNeeded(h *search) (list []uint64) {
	for k, f := range s.detections {
		n := uint64(0)
		if f != nil {
			n = f.Seed - h.firstSeed(k) + 1
		}
		list = append(list, n)
	}
	return list
}

// medianAndWorst returns the median and the maximum of the counts. Zero, which marks a failed search, counts as the
// largest value.
func medianAndWorst(list []uint64) (median, worst uint64) {
	sorted := slices.Clone(list)
	// The subtraction wraps around, so zero sorts last.
	slices.SortFunc(sorted, func(a, b uint64) int { return cmp.Compare(a-1, b-1) })
	return sorted[len(sorted)/2], sorted[len(sorted)-1]
}

func (s *target) formatSeedsNeeded(h *search) string {
	var words []string
	for _, n := range s.seedsNeeded(h) {
		words = append(words, formatCount(n))
	}
	return strings.Join(words, " ")
}

func formatCount(n uint64) string {
	if n == 0 {
		return "-"
	}
	return strconv.FormatUint(n, 10)
}

// formatRules lists the rules that detected the bug, the most frequent first.
func (s *target) formatRules() string {
	count := map[string]int{}
	var names []string
	for _, f := range s.detections {
		if f == nil {
			continue
		}
		name := f.Name
		if f.Check != 0 {
			name = "check " + strconv.Itoa(f.Check)
		}
		count[name]++
		if count[name] == 1 {
			names = append(names, name)
		}
	}
	slices.SortStableFunc(names, func(a, b string) int { return count[b] - count[a] })
	return strings.Join(names, ", ")
}

// printReport writes the results as a table for a terminal.
func (h *search) printReport(w io.Writer) {
	t := tabwriter.NewWriter(w, 0, 0, 2, ' ', 0)
	fmt.Fprintln(t, "\nbug\tfound by\tmedian\tworst\tfrom each start")
	for _, s := range h.sortedByDifficulty() {
		median, worst := medianAndWorst(s.seedsNeeded(h))
		fmt.Fprintf(t, "%s\t%s\t%s\t%s\t%s\n", s.name, s.formatRules(), formatCount(median), formatCount(worst), s.formatSeedsNeeded(h))
	}
	t.Flush() //nolint:errcheck // A failed write to the terminal cannot be reported.
	fmt.Fprintf(w, "\n%d of %d bugs were found from all %d starts, in %d seeds and %v; %s\n",
		h.found, len(h.targets), h.options.starts, h.seedsRun.Load(), time.Since(h.began).Round(time.Second), h.baselineResult)
}

// sortedByDifficulty returns the bugs sorted by the number of seeds needed, the hardest last.
func (h *search) sortedByDifficulty() []*target {
	list := slices.Clone(h.targets)
	slices.SortStableFunc(list, func(a, b *target) int {
		am, aw := medianAndWorst(a.seedsNeeded(h))
		bm, bw := medianAndWorst(b.seedsNeeded(h))
		return cmp.Or(cmp.Compare(am-1, bm-1), cmp.Compare(aw-1, bw-1))
	})
	return list
}
