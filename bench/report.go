package main

import (
	"fmt"
	"os"
	"runtime"
	"strings"
	"time"
	"unicode/utf8"

	"golang.org/x/sys/unix"
)

// report holds the results of one benchmark.
type report struct {
	text     string // output for a terminal
	markdown string // output for the Markdown page

	charts     []chart
	measuredOn string // date and machine, if the results come from an earlier invocation
}

// textTable formats a table for a terminal. The first `left` columns are left-aligned, and the rest are right-aligned.
func textTable(columns []string, rows [][]string, left int) string {
	all := append([][]string{columns}, rows...)
	widths := make([]int, len(columns))
	for _, row := range all {
		for k, cell := range row {
			widths[k] = max(widths[k], utf8.RuneCountInString(cell))
		}
	}
	var b strings.Builder
	for _, row := range all {
		line := ""
		for k, cell := range row {
			pad := strings.Repeat(" ", widths[k]-utf8.RuneCountInString(cell))
			if k < left {
				line += "  " + cell + pad
			} else {
				line += "  " + pad + cell
			}
		}
		b.WriteString(strings.TrimRight(line, " ") + "\n")
	}
	return b.String()
}

// markdownTable formats a Markdown table. The first `left` columns are left-aligned, and the rest are right-aligned.
func markdownTable(columns []string, rows [][]string, left int) string {
	var b strings.Builder
	b.WriteString("| " + strings.Join(columns, " | ") + " |\n|" + strings.Repeat("---|", left) + strings.Repeat("---:|", len(columns)-left) + "\n")
	for _, row := range rows {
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

// machine describes the benchmark machine, including its current disk and loopback latencies.
type machine struct {
	cores            int
	model            string
	kernel           string
	fsync, roundTrip time.Duration
}

func probeMachine(dir string) (m machine, err error) {
	at, err := os.MkdirTemp(dir, "oarlock-bench-")
	if err != nil {
		return m, err
	}
	defer os.RemoveAll(at) //nolint:errcheck // at worst, a 1 MiB temporary file remains
	var name unix.Utsname
	if err := unix.Uname(&name); err != nil {
		return m, err
	}
	m = machine{cores: runtime.NumCPU(), model: cpuModel(), kernel: unix.ByteSliceToString(name.Release[:])}
	m.fsync, m.roundTrip, err = probe(at)
	return m, err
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

func (m machine) String() string {
	return fmt.Sprintf("%d cores (%s), Linux %s, %s; fdatasync %s, loopback round trip %s (medians)",
		m.cores, m.model, m.kernel, runtime.Version(), formatMicroseconds(m.fsync), formatMicroseconds(m.roundTrip))
}

// caption returns the line that precedes a benchmark's tables on the page.
func (m machine) caption() string {
	return "Measured on " + time.Now().UTC().Format(time.DateOnly) + ": " + m.String() + "."
}
