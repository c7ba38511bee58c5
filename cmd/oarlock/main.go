// Command oarlock runs the servers of a replicated key-value store, and talks to them.
package main

import (
	"cmp"
	"errors"
	"fmt"
	"os"
	"regexp"
	"slices"
	"strings"

	"github.com/agnivade/levenshtein"
	"github.com/spf13/cobra"

	"github.com/oarlock/oarlock/internal/system/workdir"
	"github.com/oarlock/oarlock/server"
)

// Scripts read the paths that the command prints, so they stay as the user wrote them.
func init() { workdir.Constant = true }

func main() { os.Exit(execute(os.Args[1:])) }

// execute runs a command line, and returns the exit status.
func execute(args []string) int {
	root := newRoot()
	root.SetArgs(protectNegativeNumbers(root, args))
	c, err := root.ExecuteC()
	if err == nil {
		return 0
	}
	if !errors.Is(err, errReported) {
		if _, names := stderr.(*namingWriter); names {
			namesIn(err.Error()) // This may ask servers, which must not use up the time for printing.
		}
		printWithin(stderr, exitMessageWait, "oarlock: "+withoutPrefixes(err.Error()))
	}
	return exitStatus(c.CommandPath(), err)
}

// withoutPrefixes removes "oarlock: " from the library's errors in a message, but not from quoted names and keys.
func withoutPrefixes(message string) string {
	return regexp.MustCompile(`("(?:[^"\\]|\\.)*")|(^|: |\()(?:oarlock: )+`).ReplaceAllString(message, "$1$2")
}

// newRoot binds flags to variables of the package, so a test that calls it must not run in parallel.
func newRoot() *cobra.Command {
	root := &cobra.Command{
		Use:   "oarlock",
		Short: "Run and manage the servers of a replicated log",
		Long: "Runs the servers of a replicated key-value store, and manages clusters. A command finds a cluster from\n" +
			"the address of one server, from a data directory, or from a configuration file:\n\n" +
			"  oarlock status -c 10.0.0.1:4501\n\n" +
			"Servers that start from a list of members, as with `oarlock node --members`, need neither `init` nor `join`.\n\n" +
			"OARLOCK_LOG sets the log level of a server, globally or per component: OARLOCK_LOG=raft=debug,info",
		Version: server.Version(), SilenceUsage: true, SilenceErrors: true,
		Args: rejectUnknownSubcommand, RunE: showHelp,
		PersistentPreRunE: func(c *cobra.Command, _ []string) error { return cmp.Or(checkEmptyFlags(c), checkDurationFlags(c)) },
	}
	root.SetFlagErrorFunc(func(_ *cobra.Command, err error) error { return withCode(exitUsage, err) })
	addGlobalFlags(root)
	addTask := func(title string, commands ...*cobra.Command) {
		root.AddGroup(&cobra.Group{ID: title, Title: title + ":"})
		for _, c := range commands {
			c.GroupID = title
			root.AddCommand(c)
		}
	}
	addTask("Start servers", withTimeout(newInit()), newJoin(), newSecret(), newNode(), newBootstrap(), newCluster(), newCerts(), newDemo())
	addTask("Use the key-value store", newKV(), newLock())
	addTask("Check a cluster", newStatus(), newRows(), newVerify(), newLog(), newVersion())
	addTask("Maintain a cluster", newMember(), newLeader(), newUpgrade(), newSnapshot(), newRevoke())
	addTask("Manage shards", newShards(), newGroup(), newBalance())
	addTask("Keep copies of the data", withTimeout(newBackup()), newArchive())
	addTask("Get data back", withTimeout(newRollback()), withTimeout(newRecover()), newRepair(), newState())
	acceptDays(root)
	describeConfig(root)
	return root
}

// exactArgs checks the number of arguments. The error names the missing or unexpected argument.
func exactArgs(names ...string) cobra.PositionalArgs {
	return func(c *cobra.Command, given []string) error {
		switch {
		case len(given) < len(names):
			return withCode(exitUsage, fmt.Errorf("%s is missing; usage: %s", names[len(given)], c.UseLine()))
		case len(given) > len(names):
			return withCode(exitUsage, fmt.Errorf("unexpected argument %q; usage: %s", given[len(names)], c.UseLine()))
		}
		return nil
	}
}

// rejectUnknownSubcommand checks the arguments of a command that only groups subcommands, and suggests a similar name.
func rejectUnknownSubcommand(c *cobra.Command, given []string) error {
	if len(given) == 0 {
		return nil
	}
	hint := fmt.Sprintf("`%s --help` lists the commands", c.CommandPath())
	if c.SuggestionsMinimumDistance == 0 {
		c.SuggestionsMinimumDistance = 2
	}
	near := c.SuggestionsFor(given[0])
	if longer := slices.DeleteFunc(slices.Clone(near), func(name string) bool { return !strings.HasPrefix(name, given[0]) }); len(longer) > 0 {
		near = longer // an abbreviation is more likely than a mistake
	}
	if len(near) > 0 {
		hint = fmt.Sprintf("did you mean %q?", slices.MinFunc(near, func(a, b string) int {
			return levenshtein.ComputeDistance(given[0], a) - levenshtein.ComputeDistance(given[0], b)
		}))
	}
	return withCode(exitUsage, fmt.Errorf("%s has no command %q; %s", c.CommandPath(), given[0], hint))
}

func showHelp(c *cobra.Command, _ []string) error { return c.Help() }

func newVersion() *cobra.Command {
	return &cobra.Command{
		Use: "version", Short: "Print the version of this command", Args: exactArgs(),
		Run: func(*cobra.Command, []string) { fmt.Fprintln(stdout, "oarlock version", server.Version()) },
	}
}
