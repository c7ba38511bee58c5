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
	b.WriteString(formatPosition(e.File, e.Line))
	if e.Key != "" {
		b.WriteString(e.Key)
		b.WriteString(": ")
	}
	b.WriteString(e.Text)
	return b.String()
}

func formatPosition(file string, line int) string {
	switch {
	case file == "" && line == 0:
		return ""
	case line == 0:
		return file + ": "
	case file == "":
		return "line " + formatInt(line) + ": "
	}
	return file + ":" + formatInt(line) + ": "
}

// closestWord returns the known word that is most similar to a mistyped one, or "" if none is similar enough.
func closestWord(word string, known []string) string {
	best, distance := "", len(word)/3+2
	for _, k := range known {
		if d := levenshtein.ComputeDistance(strings.ToLower(word), k); d < distance {
			best, distance = k, d
		}
	}
	return best
}

// didYouMean returns a suggestion to append to an error about an unknown word, or "" if there is none.
func didYouMean(word string, known []string) string {
	if k := closestWord(word, known); k != "" {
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
