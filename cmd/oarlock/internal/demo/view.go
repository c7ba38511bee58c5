package demo

import (
	"fmt"
	"io"
	"os"
	"slices"
	"strconv"
	"strings"
	"sync"
	"time"
)

// view prints the demo's output. On a terminal, the last line shows a running count of the written keys.
type view struct {
	mu              sync.Mutex
	w               io.Writer
	tty             bool
	began           time.Time
	progressDrawnAt time.Time
	progressLines   int // the number of progress lines on the screen; the next print erases them
}

func newView(f *os.File) *view {
	info, err := f.Stat()
	tty := err == nil && info.Mode()&os.ModeCharDevice != 0 && os.Getenv("TERM") != "dumb" && os.Getenv("NO_COLOR") == ""
	return &view{w: f, tty: tty, began: time.Now()}
}

func (v *view) print(style, format string, a ...any) {
	v.mu.Lock()
	defer v.mu.Unlock()
	text := fmt.Sprintf(format, a...)
	v.eraseProgress()
	if v.tty && style != "" {
		text = "\x1b[" + style + "m" + text + "\x1b[0m"
	}
	fmt.Fprintln(v.w, text)
}

func (v *view) printTitle(text string) { v.print("1", "\n  %s", text) }

func (v *view) printSection(text string) { v.print("1;36", "\n  %s\n", text) }

func (v *view) printLine(format string, a ...any) { v.print("", "             "+format, a...) }

// printEvent prints a line, prefixed with the time since the demo began.
func (v *view) printEvent(format string, a ...any) {
	v.print("", "  %8s   %s", v.elapsed(), fmt.Sprintf(format, a...))
}

func (v *view) printKill(format string, a ...any) {
	v.print("31", "  %8s   %s", v.elapsed(), fmt.Sprintf(format, a...))
}

func (v *view) elapsed() string { return fmt.Sprintf("%.2f s", time.Since(v.began).Seconds()) }

// showProgress updates the count of written keys a few times a second. It does nothing unless the output is a terminal.
func (v *view) showProgress(keys int) {
	if !v.tty {
		return
	}
	v.mu.Lock()
	defer v.mu.Unlock()
	if time.Since(v.progressDrawnAt) < 80*time.Millisecond {
		return
	}
	v.progressDrawnAt, v.progressLines = time.Now(), 1
	fmt.Fprintf(v.w, "\r\x1b[K\x1b[2m  %8s   %s keys written\x1b[0m", v.elapsed(), formatCount(keys))
}

// showPanel replaces the progress with the given lines. They are cut at the terminal's edge, because a line that wraps
// could not be erased.
func (v *view) showPanel(lines []string) {
	v.mu.Lock()
	defer v.mu.Unlock()
	v.eraseProgress()
	v.progressLines = len(lines)
	fmt.Fprint(v.w, "\x1b[?7l"+strings.Join(lines, "\n")+"\x1b[?7h")
}

// eraseProgress erases the progress lines from the terminal. The caller holds mu.
func (v *view) eraseProgress() {
	if v.progressLines > 0 {
		fmt.Fprint(v.w, "\r"+strings.Repeat("\x1b[A", v.progressLines-1)+"\x1b[J")
		v.progressLines = 0
	}
}

func (v *view) clearProgress() {
	v.mu.Lock()
	defer v.mu.Unlock()
	v.eraseProgress()
}

func (v *view) printSummary(d *demo, unknown, lost int, same bool) {
	verdict, style := "nothing was lost", "1;32"
	if lost > 0 || !same {
		verdict, style = "SOMETHING WAS LOST", "1;31"
	}
	states := "equal on all " + spellNumber(len(d.cluster.processes)) + " servers"
	switch {
	case !same:
		states = "DIFFERENT"
	case len(d.cluster.processes) == 1:
		states = "on the last server"
	}
	acked, _ := d.load.Results()
	v.printSection("result")
	v.printLine("keys acknowledged      %s, each applied once", formatCount(acked))
	if d.pauses == nil {
		v.printLine("outcome unknown        %s, because the writers were stopped", formatCount(unknown))
	} else {
		v.printLine("calls that failed      %s", formatCount(unknown))
	}
	v.printLine("missing or wrong       %s", formatCount(lost))
	v.printLine("state                  %s", states)
	if len(d.failoverTimes) > 0 {
		v.printLine("leader killed          %d times; writes resumed after %s", len(d.failoverTimes), formatDurations(d.failoverTimes))
		v.printLine("killed servers         caught up after %s", formatDurations(d.catchUpTimes))
	}
	v.printLine("time                   %s", v.elapsed())
	v.print(style, "\n  %s\n", verdict)
}

// spellNumber returns the English word for a number up to five, and digits otherwise.
func spellNumber(n int) string {
	if words := [...]string{"no", "one", "two", "three", "four", "five"}; n < len(words) {
		return words[n]
	}
	return strconv.Itoa(n)
}

func formatDurations(d []time.Duration) string {
	sorted := slices.Sorted(slices.Values(d))
	words := make([]string, 0, len(sorted))
	for _, each := range sorted {
		words = append(words, formatMillis(each))
	}
	return strings.Join(words, ", ")
}

func formatMillis(d time.Duration) string {
	return strconv.FormatInt(d.Milliseconds(), 10) + " ms"
}

// formatCount formats a number with commas between groups of three digits.
func formatCount(n int) string {
	s := strconv.Itoa(n)
	for i := len(s) - 3; i > 0 && s[i-1] != '-'; i -= 3 {
		s = s[:i] + "," + s[i:]
	}
	return s
}
