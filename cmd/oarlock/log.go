package main

import (
	"errors"
	"fmt"
	"slices"

	"github.com/spf13/cobra"

	"github.com/oarlock/oarlock/config"
	"github.com/oarlock/oarlock/internal/node/offline"
	"github.com/oarlock/oarlock/raft"
)

const serverMustBeStoppedHelp = "The server must be stopped. No file in DATA_DIR is changed: the command reads a copy of the log,\nwhich it makes in the --scratch directory."

// logFlags holds the flags of the log commands.
type logFlags struct {
	scratch  string
	from, to uint64
	asJSON   bool
	group    groupFlag
}

func newLog() *cobra.Command {
	var f logFlags
	c := &cobra.Command{
		Use: "log", Short: "Inspect the log of a stopped server, or follow a running cluster", Args: rejectUnknownSubcommand, RunE: showHelp,
		Long: "dump, verify and diff read the logs of stopped servers, and change no file in their data directories.\n" +
			"tail prints the commands that a running cluster executes.",
	}
	c.PersistentFlags().StringVar(&f.scratch, "scratch", "", "directory for copies of the logs (default: the system's temporary directory)")
	f.group.addTo(c, groupRequiredHelp)
	dump := &cobra.Command{
		Use: "dump DATA_DIR", Short: "Print the entries of a log", Args: exactArgs("DATA_DIR"),
		Long: "Prints a server's snapshots, and each entry of its log with term, kind, size and content.\n\n" + serverMustBeStoppedHelp +
			"\n\n--json prints one object per entry, one per line. Every object has the fields index, term, kind, time\n" +
			"(cluster time in nanoseconds) and chain (a hash of the log up to the entry). The other fields depend on\n" +
			"the kind:\n\n" +
			"  command      session, sequence (0 outside a session), and command in base64\n" +
			"  session      operation (open, close, keep) and session\n" +
			"  membership   voters, outgoing and learners: lists of id, store and address\n\n" +
			"If the content of an entry cannot be decoded, the \"error\" field gives the reason and the \"body\"\n" +
			"field contains the content in base64.",
		RunE: func(_ *cobra.Command, a []string) error {
			return f.withIntactParts(a, func(s *offline.Stopped) error { return dumpLog(s, f) })
		},
	}
	dump.Flags().Uint64Var(&f.from, "from", 0, "first entry to print (default: the first in the log)")
	dump.Flags().Uint64Var(&f.to, "to", 0, "last entry to print (default: the last in the log)")
	dump.Flags().BoolVar(&f.asJSON, "json", false, "print one JSON object for each entry")
	verify := &cobra.Command{
		Use: "verify DATA_DIR", Short: "Verify all checksums of a log and its snapshots", Args: exactArgs("DATA_DIR"),
		Long: "Reads the whole log and all snapshots of a server, and verifies their checksums.\n\n" + serverMustBeStoppedHelp +
			"\n\nExit status 1: data is damaged or missing. The output shows which data.",
		RunE: func(_ *cobra.Command, a []string) error {
			return f.withIntactParts(a, func(s *offline.Stopped) error { return verifyStopped(s, f.asJSON) })
		},
	}
	diff := &cobra.Command{
		Use: "diff DATA_DIR DATA_DIR", Short: "Show the first entry at which two logs differ", Args: exactArgs("DATA_DIR", "DATA_DIR"),
		Long: "Compares the logs of two servers of a cluster, and prints the first entry at which they differ. It is\n" +
			"normal for uncommitted entries to differ. Committed entries must never differ.\n\n" + serverMustBeStoppedHelp + "\n\nExit status 1: the logs differ.",
		RunE: func(_ *cobra.Command, a []string) error {
			return f.withStopped(a, strictOpener(f.scratch), func(s []*offline.Stopped) error { return diffLogs(s[0], s[1], f.asJSON) })
		},
	}
	verify.Flags().BoolVar(&f.asJSON, "json", false, "print JSON")
	diff.Flags().BoolVar(&f.asJSON, "json", false, "print JSON")
	c.AddCommand(dump, verify, diff, newTail(&f.group))
	return c
}

// strictOpener opens a data directory as a server does, with any kind of log that a configuration can name.
func strictOpener(scratch string) offline.Opener {
	return func(dir string, group raft.GroupID) (*offline.Stopped, error) {
		s, err := config.OpenStoppedGroup(dir, scratch, group)
		return (*offline.Stopped)(s), err
	}
}

// storesOpener also opens damaged directories.
func storesOpener(scratch string) offline.Opener { return offline.Tolerant(strictOpener(scratch)) }

// withIntactParts calls run for a directory that may be damaged. If a server would refuse it, the command fails afterwards.
func (f *logFlags) withIntactParts(dirs []string, run func(*offline.Stopped) error) error {
	return f.withStopped(dirs, storesOpener(f.scratch), func(s []*offline.Stopped) error { return run(s[0]) })
}

// withStopped opens the chosen group in each data directory, calls run, and closes the directories again.
func (f *logFlags) withStopped(dirs []string, opener offline.Opener, run func([]*offline.Stopped) error) (err error) {
	if err := f.group.findInStores(dirs, f.scratch); err != nil {
		return err
	}
	var open []*offline.Stopped
	defer func() {
		for _, s := range slices.Backward(open) {
			if s.Refusal() != nil {
				err = withCode(exitFailed, errors.Join(fmt.Errorf("%w; nothing was changed", s.Refusal()), err))
			}
			err = errors.Join(err, s.Close())
		}
	}()
	for _, dir := range dirs {
		s, err := opener(dir, f.group.orDefault())
		if err != nil {
			return fmt.Errorf("%w; nothing was changed", err)
		}
		open = append(open, s)
	}
	if err := f.group.requireSingleStoredGroup(open); err != nil {
		return err
	}
	return run(open)
}

// verifyEntries checks the whole log. If that fails, it also reports each damaged place and each range of intact entries.
func verifyEntries(s *offline.Stopped, first raft.Index, report func(what string, err error)) error {
	if s.Refusal() == nil {
		what := "the log is empty"
		if first <= s.Last {
			what = fmt.Sprintf("entries %d to %d", first, s.Last)
		}
		damage := s.Blocks(first, s.Last+1, func(raft.Block) error { return nil })
		report(what, damage)
		if damage == nil {
			return nil
		}
	}
	var ranges [][2]raft.Index
	err := s.IntactBlocks(first, s.Last+1, func(b raft.Block) error {
		if len(ranges) == 0 || ranges[len(ranges)-1][1] != b.First() {
			ranges = append(ranges, [2]raft.Index{b.First()})
		}
		ranges[len(ranges)-1][1] = b.Next()
		return nil
	})
	for _, text := range s.Damage() {
		report("the log", errors.New(text))
	}
	for _, r := range ranges {
		report(fmt.Sprintf("entries %d to %d", r[0], r[1]-1), nil)
	}
	return err
}

// verifyStopped reads the group's whole log and all its snapshots, and prints the result of each check.
func verifyStopped(s *offline.Stopped, asJSON bool) error {
	var wrong []error
	var checks []object
	text := textOutput(asJSON)
	report := func(what string, err error) {
		result := "all checksums match"
		if err != nil {
			result = err.Error()
			wrong = append(wrong, err)
		}
		checks = append(checks, object{"what": what, "ok": err == nil, "result": result})
		fmt.Fprintf(text, "%s: %s\n", what, result)
	}
	first, err := s.First()
	if err != nil {
		return err
	}
	if err := verifyEntries(s, first, report); err != nil {
		return err
	}
	if s.Lost {
		report("the end of the log", errors.New("acknowledged entries are missing, so the server no longer votes; replace its store"))
	}
	list, err := s.Snapshots()
	if err != nil {
		report("snapshots", err)
	}
	usable := first == 1
	for _, meta := range list {
		err := s.VerifySnapshot(meta)
		report(fmt.Sprintf("snapshot of entry %d", meta.Index), err)
		usable = usable || err == nil && meta.Index+1 >= first
	}
	if s.SyncPoint != 0 {
		fmt.Fprintf(text, "the state up to entry %d: not checked, because it is in the state machine's own storage\n", s.SyncPoint)
	} else if !usable {
		report("the state", fmt.Errorf("the log begins with entry %d, but no usable snapshot covers the earlier "+
			"entries; the server needs a snapshot from another server", first))
	}
	if err := printJSONIf(asJSON, object{"ok": len(wrong) == 0, "checks": checks, "unchecked_up_to": s.SyncPoint}); err != nil {
		return err
	}
	if len(wrong) > 0 {
		return withCode(exitFailed, fmt.Errorf("%s: the store is damaged (failed checks: %d); keep the directory for diagnosis, and replace the store", s.Dir, len(wrong)))
	}
	return nil
}
