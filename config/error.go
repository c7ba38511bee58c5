package config

import (
	"strconv"
	"strings"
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
		return "line " + strconv.Itoa(line) + ": "
	}
	return file + ":" + strconv.Itoa(line) + ": "
}
