//go:build linux

package world

import (
	"regexp"
	"slices"
)

// expectedFailure is a known bug in the product. When you fix the bug, delete its entry from expectedFailures.
type expectedFailure struct {
	name    string
	pattern string // regular expression for the start of "move: rule: what: detail"
	mark    string // an event that mark or markStep must have recorded; empty if none is needed
}

var expectedFailures []expectedFailure

// expectedName returns the name of the first expected failure that matches, or "".
func expectedName(f failure, marks []string) string {
	for _, e := range expectedFailures {
		if regexp.MustCompile("(?s)^(?:"+e.pattern+")").MatchString(f.String()) && (e.mark == "" || slices.Contains(marks, e.mark)) {
			return e.name
		}
	}
	return ""
}
