package config

import (
	"slices"
	"strings"

	"github.com/agnivade/levenshtein"
	"github.com/oarlock/oarlock/raft"
)

// Error describes one problem in a configuration.
type Error struct {
	File string // path of the file; empty if unknown
	Line int    // line number, starting at 1; 0 if unknown
	Key  string // key of the setting; may be empty
	Text string // what is wrong, and what to do
	Err  error  // underlying error, or nil; its message is already part of Text
}

// Unwrap returns Err.
func (e *Error) Unwrap() error { return e.Err }

// Error returns the message as "config: FILE:LINE: KEY: TEXT", without the parts that are not known.
func (e *Error) Error() string {
	var b strings.Builder
	b.WriteString("config: ")
	b.WriteString(place(e.File, e.Line))
	if e.Key != "" {
		b.WriteString(e.Key)
		b.WriteString(": ")
	}
	b.WriteString(e.Text)
	return b.String()
}

func place(file string, line int) string {
	switch {
	case file == "" && line == 0:
		return ""
	case line == 0:
		return file + ": "
	case file == "":
		return "line " + decimal(line) + ": "
	}
	return file + ":" + decimal(line) + ": "
}

// nearest returns the known word that is meant by a mistyped one, or an empty string if none is near.
func nearest(word string, known []string) string {
	best, distance := "", len(word)/3+2
	for _, k := range known {
		if d := levenshtein.ComputeDistance(strings.ToLower(word), k); d < distance {
			best, distance = k, d
		}
	}
	return best
}

// didYouMean is the end of a sentence about an unknown word.
func didYouMean(word string, known []string) string {
	if k := nearest(word, known); k != "" {
		return "; did you mean \"" + k + "\"?"
	}
	return ""
}

func sortedByID(members []raft.Member) []raft.Member {
	slices.SortFunc(members, func(a, b raft.Member) int {
		switch {
		case a.ID < b.ID:
			return -1
		case a.ID > b.ID:
			return 1
		}
		return 0
	})
	return members
}
