package main

import (
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"
	"github.com/stretchr/testify/require"
	"pgregory.net/rapid"

	"github.com/oarlock/oarlock/config"
	"github.com/oarlock/oarlock/internal/slowtest"
)

// findCommand returns the command that a command line names, and the command's arguments.
func findCommand(t *testing.T, line string) (*cobra.Command, []string) {
	t.Helper()
	c, rest, err := newRoot().Find(strings.Fields(line))
	require.NoError(t, err)
	return c, rest
}

func TestConfigMayBeLeftOutBeforeServersAndChanges(t *testing.T) {
	t.Chdir(t.TempDir())
	require.NoError(t, os.WriteFile("7", nil, 0o600))
	for line, want := range map[string]string{
		"status":                               "cluster.toml:",
		"status other":                         "other:",
		"init 5":                               "5:", // init has no other argument, so 5 is the file
		"node 1":                               "cluster.toml: 1",
		"node other 1":                         "other: 1",
		"node 5 1":                             "5: 1",
		"cluster 3":                            "cluster.toml: 3",
		"join new.toml 4":                      "new.toml: 4",
		"leader transfer":                      "cluster.toml:",
		"leader transfer 2":                    "cluster.toml: 2",
		"leader transfer other":                "other:",
		"member wait 2 3":                      "cluster.toml: 2 3",
		"member add 4@10.0.0.4:4501 5":         "cluster.toml: 4@10.0.0.4:4501 5",
		"member add 7 5":                       "7: 5", // a file named 7 exists
		"member remove other 4 demote 3":       "other: 4 demote 3",
		"member address 2 10.0.0.2:4501":       "cluster.toml: 2 10.0.0.2:4501",
		"member address other 2 10.0.0.2:4501": "other: 2 10.0.0.2:4501",
		"member plan add 4 remove 1":           "cluster.toml: add 4 remove 1",

		"member plan other address 2 b.example:45": "other: address 2 b.example:45",
	} {
		c, given := findCommand(t, line)
		path, rest, err := splitConfig(c, given)
		require.NoError(t, err, line)
		require.Equal(t, want, strings.TrimSpace(path+": "+strings.Join(rest, " ")), line)
	}
}

func TestWrongArgumentOrderSuggestsTheRightOrder(t *testing.T) {
	t.Chdir(t.TempDir())
	require.NoError(t, os.WriteFile("file", nil, 0o600))
	for line, words := range map[string]string{
		"node 1 cluster.toml":               "CONFIG must come first: oarlock node cluster.toml 1",
		"node 1 file":                       "CONFIG must come first: oarlock node file 1",
		"join 4 new.toml":                   "CONFIG must come first: oarlock join new.toml 4",
		"member remove 4 5 cluster.toml":    "CONFIG must come first: oarlock member remove cluster.toml 4 5",
		"member plan add 4 cluster.toml":    "CONFIG must come first: oarlock member plan cluster.toml add 4",
		"node":                              "ID is missing; usage: oarlock node [CONFIG] ID",
		"node cluster.toml":                 "ID is missing; usage: oarlock node [CONFIG] ID",
		"member add cluster.toml":           "ID is missing; usage: oarlock member add [CONFIG] ID[@HOST:PORT]...",
		"member address 2":                  "ADDRESS is missing; usage: ",
		"node cluster.toml 1 2":             `unexpected argument "2"; usage: `,
		"member drain 4 5":                  `unexpected argument "5"; usage: oarlock member drain [CONFIG] ID`,
		"status 2":                          `unexpected argument "2"; usage: `,
		"status cluster.toml 2":             `unexpected argument "2"; usage: `,
		"leader transfer cluster.toml 2 3 ": `unexpected argument "3"; usage: `,
	} {
		c, given := findCommand(t, line)
		_, _, err := splitConfig(c, given)
		require.ErrorContains(t, err, words, line)
	}
}

func TestHelpOfEveryCommandNamesTheDefaultConfig(t *testing.T) {
	var check func(c *cobra.Command) int
	check = func(c *cobra.Command) (count int) {
		for _, sub := range c.Commands() {
			count += check(sub)
		}
		if strings.Contains(c.Use, "CONFIG") {
			require.Contains(t, c.Long, map[bool]string{false: configHelp, true: configFileHelp}[needsFile(c)], c.CommandPath())
			count++
		}
		return count
	}
	require.Greater(t, check(newRoot()), 12)
}

func TestNegativeNumbersAreArgumentsWhereverTheFlagsStand(t *testing.T) {
	defer func(before config.TLS) { clientTLS = before }(clientTLS)
	rapid.Check(t, func(t *rapid.T) {
		word := rapid.SampledFrom([]string{"k", "-5", "-0.5", "-.5", "-1e9", "-10", "-", "", "put", "kv", "-5 degrees"})
		want := rapid.SliceOfN(word, 2, 2).Draw(t, "arguments")
		parts := [][]string{{"kv"}, {"cas"}, want[:1], want[1:]}
		file := rapid.SampledFrom([]string{"-1", "c.toml", "cas"}).Draw(t, "file")
		for _, flag := range [][]string{
			rapid.SampledFrom([][]string{{"-c", file}, {"-c" + file}, {"--config", file}, {"--config=" + file}}).Draw(t, "form"),
			{"--tls-key", "-2"},
			{"--absent"},
		} {
			first := 1
			if flag[0] == "--absent" { // A flag without a value must follow the command that has it.
				first += slices.IndexFunc(parts, func(p []string) bool { return p[0] == "cas" })
			}
			parts = slices.Insert(parts, rapid.IntRange(first, len(parts)).Draw(t, "place"), flag)
		}
		if rapid.Bool().Draw(t, "dashes") {
			parts, want = append(parts, []string{"--", "--absent"}), append(want, "--absent")
		}
		root := newRoot()
		cas, _, err := root.Find([]string{"kv", "cas"})
		require.NoError(t, err)
		var got []string
		cas.Args, cas.RunE = nil, func(_ *cobra.Command, given []string) error { got = given; return nil }
		root.SetArgs(protectNegativeNumbers(root, slices.Concat(parts...)))
		require.NoError(t, root.Execute())
		require.Equal(t, want, got)
		for name, value := range map[string]string{"config": file, "tls-key": "-2", "absent": "true"} {
			require.Equal(t, value, cas.Flag(name).Value.String())
		}
	})
}

func TestMistypedFlagIsNeverStoredAsAValue(t *testing.T) {
	t.Parallel()
	oarlock(t, "kv", "put", "k", "-v").fails(t, exitUsage, "unknown shorthand flag", "oarlock kv put [flags] -- ARGUMENTS")
	oarlock(t, "kv", "put", "k", "-5", "--ttl").fails(t, exitUsage, "flag needs an argument: --ttl")
}

func TestEveryCommandRefusesEachEmptyFlagUnlessTheManualGivesItAMeaning(t *testing.T) {
	slowtest.Mark(t)
	defer func(before config.TLS) { clientTLS = before }(clientTLS)
	page, err := os.ReadFile("../../docs/reference/scripting.md")
	require.NoError(t, err)
	_, section, _ := strings.Cut(string(page), "## Empty values")
	section, _, _ = strings.Cut(section, "\n## ")
	_, meanings, _ := strings.Cut(section, "have a meaning")
	tried := 0
	for commands := []*cobra.Command{newRoot()}; len(commands) > 0; commands = append(commands[1:], commands[0].Commands()...) {
		words := strings.Fields(commands[0].CommandPath())[1:]
		commands[0].InheritedFlags() // This adds the flags of the parents.
		commands[0].Flags().VisitAll(func(flag *pflag.Flag) {
			root, ran := newRoot(), false
			c, _, err := root.Find(words)
			require.NoError(t, err)
			c.Args, c.RunE = cobra.ArbitraryArgs, func(*cobra.Command, []string) error { ran = true; return nil }
			root.SetArgs(append(slices.Clone(words), "--"+flag.Name+"="))
			err = root.Execute()
			require.Equal(t, strings.Contains(meanings, "--"+flag.Name+"`"), ran, "%v --%s: %v", words, flag.Name, err)
			if !ran {
				require.ErrorContains(t, err, "--"+flag.Name)
				require.Contains(t, []int{exitUsage, exitServerUsage}, exitStatus(c.CommandPath(), err))
			}
			tried++
		})
	}
	require.Greater(t, tried, 300)
}

func TestUnsetVariableOfAScriptDoesNotChangeWhatACommandWorksOn(t *testing.T) {
	slowtest.Mark(t)
	t.Parallel()
	dir := t.TempDir()
	path := filepath.Join(dir, "cluster.toml")
	for message, words := range map[string][]string{
		"--shards is empty":                        {"rollback", path, "b", "--shards", ""},
		"--shards is empty; give it a value":       {"lock", "--shards=", "name", "--", "true"},
		"--from-backup is empty":                   {"init", path, "--from-backup", ""},
		"--until has no value before --dry-run":    {"rollback", path, "b", "--until", "--dry-run"},
		"FILE is empty":                            {"backup", ""},
		"FILE is missing, because 127.0.0.1:1 is":  {"backup", "127.0.0.1:1"},
		"write ./127.0.0.1:1,127.0.0.1:2":          {"backup", "--check", "127.0.0.1:1,127.0.0.1:2"},
		"DESTINATION is missing, because":          {"archive", "127.0.0.1:1"},
		"DESTINATION cannot be standard output":    {"archive", path, "-"},
		"--to cannot be standard output":           {"recover", dir, "--to", "-"},
		"--dir cannot be standard output":          {"state", "save", path, "--dir", "-"},
		"DIR is empty":                             {"certs", ""},
		"one running server, such as 127.0.0.1:1":  {"join", path, "4", "--from", "127.0.0.1:1,127.0.0.1:2"},
		"flag is repeated":                         {"recover", dir, "--compare", "a", "--compare", "b"},
		"is repeated, but":                         {"certs", dir, "--cluster", "shop", "--members", "1@a:1", "--members", "2@b:1"},
		`"verify" is not a subcommand`:             {"backup", "--from-archive", dir, "verify"},
		"--scratch has no value before --dry-run":  {"rollback", path, "b", "--scratch", "--dry-run"},
		"--scratch has no value before --shards":   {"rollback", path, "b", "--scratch", "--shards=users"},
		"--data has no value before --from-backup": {"init", path, "--data", "--from-backup=b"},
	} {
		oarlock(t, words...).fails(t, exitUsage, message)
	}
	require.NoFileExists(t, path)
}

func TestFileNameWithATimeIsNoAddress(t *testing.T) {
	for _, name := range []string{"shop-14:05", "2026-01-31T14:05:00Z", "./host:4501", "s3://bucket:9000", "daily"} {
		require.NoError(t, checkDestination("FILE", name))
	}
}

func TestStrayWordGetsNoAdviceToInit(t *testing.T) {
	for _, word := range []string{"all", "5"} {
		_, err := loadConfig(word)
		require.ErrorContains(t, err, "--help")
		require.NotContains(t, err.Error(), "oarlock init")
	}
}
