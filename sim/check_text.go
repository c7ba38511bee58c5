package sim

import "strings"

// loggedTraceLines is the number of lines from the end of a trace that Check logs.
const loggedTraceLines = 60

// lastLines returns the last n lines of a text.
func lastLines(text string, n int) string {
	lines := strings.Split(strings.TrimRight(text, "\n"), "\n")
	if len(lines) > n {
		lines = append([]string{"  … the beginning is in Finding.Story"}, lines[len(lines)-n:]...)
	}
	return strings.Join(lines, "\n")
}
