//go:build cgo

package main

import (
	"regexp"
	"strings"
)

// The checks describe a state machine with the names of the Go interface. This file replaces those with the names in
// oarlock.h; the Python package then replaces the C names with its own. The replacement works on single terms, not on
// sentences, so a message that is reworded later at worst keeps its Go names.

// verbatimError is an error whose message comes from the application. translateToC leaves that message unchanged.
type verbatimError struct{ err error }

// These markers enclose an application's error message until the report is written. The %q verb does not escape them.
const verbatimBegin, verbatimEnd = "⟦host⟧", "⟦/host⟧"

// Error implements error.
func (w *verbatimError) Error() string { return verbatimBegin + w.err.Error() + verbatimEnd }

// Unwrap returns the application's error.
func (w *verbatimError) Unwrap() error { return w.err }

var cNames = map[string]string{
	"Apply": "apply", "ApplyBatch": "apply", "Query": "query", "Restore": "restore", "Expire": "expire",
	"SetVersion": "set_version", "Migrate": "migrate", "SetSchema": "set_schema", "ChangeSchema": "change_schema", "Admit": "admit",
	"Inspect": "inspect",
	"NextDue": "next_due", "StateHash": "state_hash", "Hash": "state_hash", "Entry.Command": "a command",
	"Snapshot": "capturing a snapshot", "Snapshot.WriteTo": "writing a snapshot", "Snapshot.Close": "releasing a snapshot",
	"Load": "load", "ApplyDurable": "apply and commit", "RestoreDurable": "restore and commit", "SyncDurable": "sync",
	"Options.Reopen": "reopen", "Options.ReopenPrevious": "previous_reopen",
	"WriteTo": "writing it", "panicked": "failed",
	"Options.SnapshotsVary": "OAR_CHECK_SNAPSHOTS_VARY", "SnapshotsVary": "OAR_CHECK_SNAPSHOTS_VARY",
	"Options.SnapshotsUnchecked": "OAR_CHECK_SNAPSHOTS_UNCHECKED", "SnapshotsUnchecked": "OAR_CHECK_SNAPSHOTS_UNCHECKED",
	// These phrases are replaced as a whole.
	"implement Hasher": "implement state_hash", "implement statemachine.Hasher": "implement state_hash", "statemachine: NextDue": "next_due",
	"provide Options.Query": "provide queries", "provide Options.Query or Options.QueryExamples": "provide queries", "provide Options.Command": "provide commands",
	"provide Options.Command or Options.Examples": "provide commands", "provide Options.Command, a generator": "provide a command generator",
	"have Snapshot return an error": "return an error when capturing a snapshot",
	"ApplyBatch equals Apply":       "applying a batch equals applying its commands one by one",
}

var (
	// termPattern matches a term that may need translation, or text that must be skipped: an application's error message or
	// a quoted command.
	termPattern = regexp.MustCompile(`(?s)` + verbatimBegin + `.*?` + verbatimEnd + `|"(?:[^"\\]|\\.)*"|` + "`[^`]*`|" +
		`\b(?:implement (?:statemachine\.)?Hasher|statemachine: NextDue|provide Options\.Command(?: or Options\.Examples|, a generator)?|provide Options\.Query(?: or Options\.QueryExamples)?|` +
		`have Snapshot return an error|ApplyBatch equals Apply|[A-Za-z]+(?:\.[A-Z][A-Za-z]*)*)\b`)
	markerRemover = strings.NewReplacer(verbatimBegin, "", verbatimEnd, "")
	// failedQueryPattern matches the finding about a query callback that misused the interface. On a server, that fails
	// only the query and does not stop the replica, so the finding is reworded.
	failedQueryPattern = regexp.MustCompile(`(?s)^Query of (.*?) panicked( on server \d+)?, which would fail the call: `)
)

// translateToC replaces the Go names in a message with those of oarlock.h.
func translateToC(text string) string {
	text = failedQueryPattern.ReplaceAllString(text, "the query $1 got no answer: ")
	return markerRemover.Replace(termPattern.ReplaceAllStringFunc(text, func(word string) string {
		if here, is := cNames[word]; is {
			return here
		}
		return word
	}))
}
