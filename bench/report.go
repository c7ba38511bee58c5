package main

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"runtime"
	"slices"
	"strings"
	"time"
	"unicode/utf8"

	"golang.org/x/sys/unix"
)

// textTable formats a table for a terminal. The first row holds the headings.
func textTable(rows [][]string) string {
	widths := make([]int, len(rows[0]))
	for _, row := range rows {
		for k, cell := range row {
			widths[k] = max(widths[k], utf8.RuneCountInString(cell))
		}
	}
	var b strings.Builder
	for _, row := range rows {
		line := ""
		for k, cell := range row {
			pad := strings.Repeat(" ", widths[k]-utf8.RuneCountInString(cell))
			if k == 0 {
				line += "  " + cell + pad
			} else {
				line += "  " + pad + cell
			}
		}
		b.WriteString(strings.TrimRight(line, " ") + "\n")
	}
	return b.String()
}

// markdownTable formats a Markdown table. The first row holds the headings.
func markdownTable(rows [][]string) string {
	var b strings.Builder
	b.WriteString("| " + strings.Join(rows[0], " | ") + " |\n|---|" + strings.Repeat("---:|", len(rows[0])-1) + "\n")
	for _, row := range rows[1:] {
		b.WriteString("| " + strings.Join(row, " | ") + " |\n")
	}
	return b.String()
}

// rewriteSection replaces the text between a benchmark's two markers in a Markdown file.
func rewriteSection(path, name, content string) error {
	page, err := os.ReadFile(path)
	if err != nil {
		return err
	}
	next, err := replaceBetweenMarkers(string(page), name, content)
	if err != nil {
		return fmt.Errorf("%s: %w", path, err)
	}
	return os.WriteFile(path, []byte(next), 0o644)
}

func replaceBetweenMarkers(page, name, content string) (string, error) {
	begin, end := "<!-- bench "+name+" -->", "<!-- bench end "+name+" -->"
	before, rest, ok := strings.Cut(page, begin)
	_, after, ok2 := strings.Cut(rest, end)
	if !ok || !ok2 {
		return "", fmt.Errorf("the markers %q and %q are missing", begin, end)
	}
	return before + begin + "\n\n" + strings.TrimSpace(content) + "\n\n" + end + after, nil
}

// describeMachine returns the date, the machine, and its current disk and loopback latencies.
func describeMachine(dir string) (string, error) {
	var name unix.Utsname
	if err := unix.Uname(&name); err != nil {
		return "", err
	}
	fsync, trip, err := probe(dir)
	return fmt.Sprintf("%s: %d cores (%s), Linux %s, %s; fdatasync %d µs, round trip %d µs.",
		time.Now().UTC().Format(time.DateOnly), runtime.NumCPU(), cpuModel(), unix.ByteSliceToString(name.Release[:]),
		runtime.Version(), fsync.Microseconds(), trip.Microseconds()), err
}

// cpuModel returns the processor name from /proc/cpuinfo.
func cpuModel() string {
	info, err := os.ReadFile("/proc/cpuinfo")
	if err != nil {
		return runtime.GOARCH
	}
	for line := range strings.Lines(string(info)) {
		if name, value, ok := strings.Cut(line, ":"); ok && strings.TrimSpace(name) == "model name" {
			return strings.TrimSpace(value)
		}
	}
	return runtime.GOARCH
}

func formatCount(v float64) string {
	digits := fmt.Sprintf("%.0f", v)
	for i := len(digits) - 3; i > 0; i -= 3 {
		digits = digits[:i] + "," + digits[i:]
	}
	return digits
}

func formatMiB(bytes int64) string { return formatCount(float64(bytes)/(1<<20)) + " MiB" }

// formatMemory also divides by the size of the state, unless that is 0.
func formatMemory(bytes, stateBytes int64) string {
	if stateBytes <= 0 {
		return formatMiB(bytes)
	}
	return fmt.Sprintf("%s (%.1f)", formatMiB(bytes), float64(bytes)/float64(stateBytes))
}

// formatRatio returns a suffix for a figure, which is empty if base is 0.
func formatRatio(figure, base float64) string {
	switch {
	case base == 0:
		return ""
	case figure < base/10:
		return fmt.Sprintf(" (%.3f)", figure/base)
	}
	return fmt.Sprintf(" (%.2f)", figure/base)
}

func formatMillis(seconds float64) string {
	if seconds < 0.0001 {
		return fmt.Sprintf("%.3f ms", 1000*seconds)
	}
	if seconds < 0.01 {
		return fmt.Sprintf("%.1f ms", 1000*seconds)
	}
	return formatCount(1000*seconds) + " ms"
}

// notMeasured returns a row that has failed.
func notMeasured(columns int, titles ...string) []string {
	return slices.Concat(titles, []string{"not measured"}, make([]string, columns-len(titles)-1))
}

// cells returns the headings and the rows of a table.
func (t table) cells(results []result) [][]string {
	shown := slices.DeleteFunc(slices.Clone(t.systems), func(s system) bool { return s.ratioOnly })
	heading := []string{t.unit}
	for _, s := range shown {
		heading = append(heading, s.title)
	}
	for _, r := range t.ratios {
		heading = append(heading, r.title)
	}
	rows := [][]string{append(heading, "rounds")}
	for _, r := range results {
		row := []string{r.title}
		for _, s := range shown {
			row = append(row, t.cell(total(r.turns[s.name])))
		}
		for _, q := range t.ratios {
			row = append(row, r.ratioCell(q))
		}
		rows = append(rows, append(row, fmt.Sprint(len(r.turns[t.systems[0].name]))))
		if r.peakBytes != nil {
			rows = append(rows, t.memoryCells(r, shown))
		}
	}
	return rows
}

const memoryTitle = "peak memory of a follower"

func (t table) memoryCells(r result, shown []system) []string {
	row := []string{memoryTitle}
	for _, s := range shown {
		row = append(row, formatMiB(r.peakBytes[s.name]))
	}
	for _, q := range t.ratios {
		row = append(row, fmt.Sprintf("%.2f", r.compareMemory(q)))
	}
	return append(row, "")
}

// cell returns the figure of one system in one row.
func (t table) cell(sum turn) string {
	if t.showsCPU {
		return fmt.Sprintf("%s (%s µs)", formatCount(sum.figure()), formatCount(sum.cpuMicros()))
	}
	return formatCount(sum.figure())
}

// costCells returns what one call has cost each cluster. docs/dev/testing.md#benchmarks explains the columns.
func costCells(title string, clusters []*cluster) [][]string {
	rows := [][]string{{
		title, "calls", "CPU µs", "allocs", "turns", "messages", "hand-offs", "reads+writes", "switches", "memory", "retries",
		"deferred", "others",
	}}
	for _, c := range clusters {
		sum := total(c.turns)
		each := func(n int64) string { return fmt.Sprintf("%.2f", float64(n)/float64(sum.AllCalls)) }
		known := sum.work // The worker's counters are complete if it has all servers.
		if len(c.servers) > 0 {
			known = c.serverWork
		}
		eachIf := func(known, n int64) string {
			if known <= 0 {
				return "–"
			}
			return each(n)
		}
		sum.add(1, c.serverWork)
		rows = append(rows, []string{
			c.system.name, formatCount(float64(sum.AllCalls)), each(c.used.cpu.Microseconds()), eachIf(known.Allocs, sum.Allocs),
			eachIf(known.Turns, sum.Turns), eachIf(known.Turns, sum.Messages), eachIf(known.Turns, sum.HandOffs),
			each(c.used.transfers), each(c.used.switches), formatMiB(c.used.peakBytes), fmt.Sprint(sum.Retries),
			fmt.Sprintf("%.0f%%", 100*c.deferred.Seconds()/c.used.cpu.Seconds()), fmt.Sprintf("%.0f%%", 100*c.others.Seconds()/c.ran.Seconds()),
		})
	}
	return rows
}

// summarize returns the range of a ratio, and every row that oarlock does not win. A row is won only if its whole
// interval is above 1.
func summarize(subject string, of ratio, results []result) string {
	var medians []float64
	notWon := ""
	for _, r := range results {
		if r.name == of.omit {
			continue
		}
		e := r.compare(of)
		medians = append(medians, e.median)
		switch {
		case e.high != 0 && e.high < 1:
			notWon += fmt.Sprintf("- Slower: %s, with %.2f.\n", r.title, e.median)
		case e.low <= 1:
			notWon += fmt.Sprintf("- A tie: %s, with %.2f.\n", r.title, e.median)
		}
	}
	return fmt.Sprintf("%s: %.2f to %.2f times the rate.\n\n%s", subject, slices.Min(medians), slices.Max(medians), notWon)
}

// writeHeadline writes the README's chart and sentence from the results of the table "servers".
func writeHeadline(root string, t table, results []result) error {
	c := chart{title: "Calls a second of three servers", series: []string{"oarlock", "etcd"}, referenceValue: 1, referenceLabel: "etcd"}
	var writes []float64
	for i, r := range results {
		own, peer := total(r.turns["oarlock"]).figure(), total(r.turns["etcd"]).figure()
		c.groups = append(c.groups, chartGroup{r.title, []chartBar{{own / peer, formatCount(own)}, {1, formatCount(peer)}}})
		if !t.rows[i].Reads {
			writes = append(writes, r.compare(t.ratios[0]).median)
		}
	}
	sentence := fmt.Sprintf("With three servers and their clients on one Linux machine with %d cores, oarlock's key-value store executes %.1f to %.1f\n"+
		"times as many synced writes a second as etcd ([method and all figures](docs/reference/performance.md)).", runtime.NumCPU(), slices.Min(writes), slices.Max(writes))
	return errors.Join(os.WriteFile(filepath.Join(root, "docs/reference/performance-servers.svg"), []byte(c.svg()), 0o644),
		rewriteSection(filepath.Join(root, "README.md"), t.name, sentence))
}
