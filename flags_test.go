package oarlock_test

import (
	"flag"
	"fmt"
	"log/slog"
	"os"
	"path/filepath"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock"
	"github.com/oarlock/oarlock/internal/testcluster"
)

func runWithFlags(t *testing.T, o oarlock.Options, members string, arguments ...string) (*oarlock.Node, error) {
	set := flag.NewFlagSet("server", flag.ContinueOnError)
	run := oarlock.AddFlags(set, members)
	require.NoError(t, set.Parse(arguments))
	o.Cluster, o.Logger = "flags", slog.New(slog.DiscardHandler)
	o.Machine = oarlock.NewModel(&struct{ Count int }{}, func(s *struct{ Count int }, _ oarlock.Entry, n int) (int, error) {
		s.Count += n
		return s.Count, nil
	}).New()
	return run(t.Context(), o)
}

func TestFlagsChooseTheServerAndItsDirectory(t *testing.T) {
	address := fmt.Sprint("127.0.0.1:", testcluster.Ports(t, 1))
	for dir, arguments := range map[string][]string{
		"data/1": nil,
		"data/7": {"-id", "7", "-members", "7@" + address},
		"other":  {"--data", "other", "--id", "7", "--members", "7@" + address},
	} {
		t.Chdir(t.TempDir())
		node, err := runWithFlags(t, oarlock.Options{}, "1@"+address, arguments...)
		require.NoError(t, err, dir)
		require.NoError(t, node.WaitReady(t.Context()), dir)
		require.NoError(t, node.Close(), dir)
		require.FileExists(t, filepath.Join(dir, "cluster.toml"))
	}
}

func TestWrongFlagsStartNothing(t *testing.T) {
	file, err := os.Executable()
	require.NoError(t, err)
	t.Chdir(t.TempDir())
	list := fmt.Sprint("1@127.0.0.1:", testcluster.Ports(t, 1))
	for want, arguments := range map[string][]string{
		"flag -members": nil,
		"missing.toml":  {"-members", list, "-settings", "missing.toml"},
		"flag -data":    {"-members", list, "-data", ""},
		"flag -id":      {"-members", list + ",2@127.0.0.1:1"},
		"with the flag": {"-members", list, "2", "-settings", "ignored.toml"},
		"is a file":     {"-members", list, "-data", file},
	} {
		_, err := runWithFlags(t, oarlock.Options{}, "", arguments...)
		require.ErrorContains(t, err, want)
	}
	for _, o := range []oarlock.Options{{ID: 1}, {Dir: "other"}, {SettingsFile: "settings.toml"}} {
		_, err := runWithFlags(t, o, list)
		require.ErrorContains(t, err, "leave them empty")
	}
	_, err = oarlock.AddFlags(flag.NewFlagSet("server", flag.ContinueOnError), list)(t.Context(), oarlock.Options{})
	require.ErrorContains(t, err, "not parsed")
	files, err := os.ReadDir(".")
	require.NoError(t, err)
	require.Empty(t, files)
}
