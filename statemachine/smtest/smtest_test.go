package smtest_test

import (
	"fmt"
	"go/parser"
	"go/token"
	"math/rand/v2"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock/internal/bubble"
	"github.com/oarlock/oarlock/internal/slowtest"
	"github.com/oarlock/oarlock/statemachine"
	"github.com/oarlock/oarlock/statemachine/smtest"
)

// recordingT is a T that records errors and log lines.
type recordingT struct{ errors, logs []string }

func (t *recordingT) Helper() {}

func (t *recordingT) Errorf(format string, args ...any) {
	t.errors = append(t.errors, fmt.Sprintf(format, args...))
}

func (t *recordingT) Logf(format string, args ...any) {
	t.logs = append(t.logs, fmt.Sprintf(format, args...))
}

func options() smtest.Options {
	return smtest.Options{
		Command: ledgerCommand,
		Reopen:  reopen,
		Timeout: time.Minute,
		Pass:    func() { time.Sleep(24 * time.Hour) },
	}
}

// machines has a constructor for each combination of interfaces that the suite treats differently.
var machines = map[string]func(fault string) statemachine.StateMachine{
	"plain":   func(fault string) statemachine.StateMachine { return newLedger(fault) },
	"hashed":  func(fault string) statemachine.StateMachine { return hashedLedger{newLedger(fault)} },
	"batched": func(fault string) statemachine.StateMachine { return batchLedger{newLedger(fault)} },
	"durable": func(fault string) statemachine.StateMachine { return newDurableLedger(fault) },
}

func run(t *testing.T, kind, fault string, o smtest.Options) (told recordingT) {
	t.Helper()
	if fault == "holds its lock until Close" {
		// A goroutine that is blocked on a mutex stops the synctest clock forever, so this case runs in real time.
		o.Timeout, o.Pass = 5*time.Second, nil
		smtest.Run(&told, func() statemachine.StateMachine { return machines[kind](fault) }, o)
		return told
	}
	bubble.TestWithin(t, 365*24*time.Hour, func(*testing.T) { // Each rerun of a failed check lets another day pass.
		smtest.Run(&told, func() statemachine.StateMachine { return machines[kind](fault) }, o)
	})
	return told
}

func TestCorrectMachinesPass(t *testing.T) {
	slowtest.Mark(t)
	for kind := range machines {
		for seed := range uint64(5) {
			o := options()
			o.Seed = seed + 1
			told := run(t, kind, "", o)
			require.Empty(t, told.errors, "%s, seed %d", kind, o.Seed)
		}
	}
}

func TestUnusualButCorrectMachinesPass(t *testing.T) {
	slowtest.Mark(t)
	for _, kind := range []string{"plain", "hashed"} {
		require.Empty(t, run(t, kind, "refuses after a bad Restore", options()).errors)
	}
	require.Empty(t, run(t, "hashed", "snapshot in map order", options()).errors, "a Hasher's snapshots need not be equal")
	o := options()
	o.SnapshotsUnchecked = true
	require.Empty(t, run(t, "plain", "has no checksum", o).errors)
}

func TestBrokenMachinesAreCaughtByName(t *testing.T) {
	slowtest.Mark(t)
	for _, c := range []struct{ kind, fault, says string }{
		{"plain", "keeps the command", "keeps bytes of Entry.Command after Apply"},
		{"plain", "changes the command", "Apply changed the bytes of command 0"},
		{"plain", "gives its own state away", "bytes of a result after it returned them"},
		{"plain", "uses a result's bytes again", "the machine reuses its bytes"},
		{"batched", "uses a result's bytes again", "the machine reuses its bytes"},
		{"plain", "Query uses an answer's bytes again", "the machine reuses its bytes"},
		{"plain", "random result", "first difference at command"},
		{"plain", "random state", "first difference after command 0 "},
		{"hashed", "random state", "first difference after command 0 "},
		{"plain", "looks at the clock", "first difference after command 0 "},
		{"hashed", "looks at the clock", ": hash "},
		{"plain", "map order", "first difference at command"},
		{"plain", "snapshot in map order", "if equal states may have different snapshots, implement Hasher"},
		{"plain", "shares a variable", "two new machines differ"},
		{"plain", "panics on a malformed command", "panicked, which would stop every replica"},
		{"durable", "panics on a command without its value", "panicked, which would stop every replica"},
		{"plain", "is still due", "NextDue reports a timer that Expire should have cleared"},
		{"plain", "Query changes the state", "changed the state"},
		{"plain", "Query counts itself", "changed the state"},
		{"plain", "Query is random", "two machines in the same state answer"},
		{"plain", "Query panics", "panicked"},
		{"plain", "Query gives its own state away", "commands behave differently after queries|changed the state|answer"},
		{"plain", "snapshot is the live state", "changed a snapshot that was already captured, "},
		{"plain", "holds its lock until Close", "stuck after 5s in Apply of command"},
		{"plain", "Close without WriteTo breaks it", "after Close of a snapshot that was not written"},
		{"plain", "WriteTo hides the writer's error", "WriteTo returned no error"},
		{"plain", "WriteTo miscounts", "Snapshot.WriteTo returned"},
		{"hashed", "snapshot forgets what is due", "a restored snapshot equals replay"},
		{"plain", "Restore reads once", "from a reader that returns a few bytes at a time"},
		{"plain", "Restore keeps old keys", "restored into a machine that had executed "},
		{"plain", "Restore leaves half behind", "after it had already changed the state (build the new state separately, and replace the old state at the end; or have Snapshot return an error"},
		{"plain", "Restore does not notice the end", "Restore must return an error if the stream ends too early"},
		{"plain", "Restore hides the reader's error", "a reader that fails after 0 of|a stream that ends after 0 of"},
		{"plain", "Restore panics", "Restore panicked"},
		{"plain", "has no checksum", "with a flipped bit in byte"},
		{"hashed", "Hash is constant", "StateHash stayed at 0000000000000007 through all 300 commands"},
		{"batched", "ApplyBatch skips", "ApplyBatch equals Apply"},
		{"batched", "ApplyBatch swaps results", "outside a batch it was"},
		{"batched", "ApplyBatch executes the same once", "outside a batch it was"},
		{"batched", "ApplyBatch keeps the command", "produces different states|outside a batch it was"},
		{"batched", "concurrent queries disturb each other", "somebody else is here"},
		{"durable", "makes records durable before the state", "with the records"},
		{"durable", "makes the index durable before the state", "with the records|the state does not match that index"},
		{"durable", "forgets its records", "with the records"},
		{"durable", "keeps deleted records", "with the records"},
		{"durable", "forgets what was complete", "a completed transaction was lost"},
		{"durable", "commits inside a transaction", "a transaction was only partly saved|with the records"},
		{"durable", "asks for the changes before the results", "before it had set the result of command 1 of"},
		{"durable", "never asks for the changes", "called the changes callback 0 times"},
		{"durable", "asks for the changes twice", "called the changes callback 2 times"},
		{"durable", "RestoreDurable sets records first", "from a truncated stream|want map[]"},
	} {
		t.Run(c.kind+" "+c.fault, func(t *testing.T) {
			clear(sharedValues)
			told := run(t, c.kind, c.fault, options())
			require.NotEmpty(t, told.errors)
			all := strings.Join(told.errors, "\n")
			t.Log(all)
			for says := range strings.SplitSeq(c.says, "|") {
				if strings.Contains(all, says) {
					return
				}
			}
			t.Errorf("it does not say %q", c.says)
		})
	}
}

func TestFindingDoesNotRecommendAnOptionThatIsAlreadySet(t *testing.T) {
	o := options()
	o.SnapshotsUnchecked = true
	told := strings.Join(run(t, "plain", "Restore does not notice the end", o).errors, "\n")
	require.Contains(t, told, "was restored without an error")
	require.NotContains(t, told, "SnapshotsUnchecked")
}

func TestDurableWithoutReopenIsAnError(t *testing.T) {
	o := options()
	o.Reopen = nil
	require.Contains(t, strings.Join(run(t, "durable", "", o).errors, "\n"), "Options.Reopen must be set")
}

func TestCommandsThatChangeNothingAreAnError(t *testing.T) {
	o := options()
	o.Commands, o.Command = 20, func(*rand.Rand) []byte { return []byte("?") }
	told := run(t, "plain", "", o)
	require.Len(t, told.errors, 1)
	require.Contains(t, told.errors[0], "commands do something: none of 20 commands changed the state")
}

func TestInvalidOptionsAreRejected(t *testing.T) {
	told := run(t, "plain", "", smtest.Options{Commands: -1})
	require.Len(t, told.errors, 1)
	require.Contains(t, told.errors[0], "must not be negative")
}

func TestSameSeedMakesTheSameRun(t *testing.T) {
	var logs [2][]string
	for i := range logs {
		o := options()
		o.Command = func(r *rand.Rand) []byte {
			c := ledgerCommand(r)
			logs[i] = append(logs[i], string(c))
			return c
		}
		require.Empty(t, run(t, "plain", "", o).errors)
	}
	require.Equal(t, logs[0], logs[1])
}

func TestPackageDoesNotImportTesting(t *testing.T) {
	files, err := filepath.Glob("*.go")
	require.NoError(t, err)
	seen := 0
	for _, name := range files {
		if strings.HasSuffix(name, "_test.go") {
			continue
		}
		seen++
		file, err := parser.ParseFile(token.NewFileSet(), name, nil, parser.ImportsOnly)
		require.NoError(t, err)
		for _, i := range file.Imports {
			require.NotContains(t, i.Path.Value, "testing", name)
		}
	}
	require.NotZero(t, seen)
}
