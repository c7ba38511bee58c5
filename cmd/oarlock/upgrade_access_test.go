package main

import (
	"encoding/json"
	"fmt"
	"path/filepath"
	"slices"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock/config"
	"github.com/oarlock/oarlock/internal/slowtest"
	"github.com/oarlock/oarlock/raft"
)

// keepLevel makes a new cluster begin at level 0, and rise only on request.
func keepLevel(c *config.Config) {
	if err := c.Set("testing.keep_level", "true"); err != nil {
		panic(err)
	}
}

// describeUpgrades returns one word for each group in the output of `oarlock upgrade status --json`.
func describeUpgrades(t *testing.T, e commandResult) (words []string) {
	t.Helper()
	var views []upgradeView
	require.NoError(t, json.Unmarshal([]byte(e.succeeds(t)), &views))
	for _, v := range views {
		word := "waiting"
		switch {
		case v.Held:
			word = "held"
		case v.Finalized:
			word = "finalized"
		case v.CanFinalize:
			word = "due"
		}
		words = append(words, word)
	}
	return words
}

func awaitUpgrades(t *testing.T, status func() commandResult, want ...string) {
	t.Helper()
	eventually(t, fmt.Sprint("the groups are ", want), func() error {
		if got := describeUpgrades(t, status()); !slices.Equal(got, want) {
			return fmt.Errorf("they are %v", got)
		}
		return nil
	})
}

func TestUpgradeAndStateCommandsCoverAllGroupsUnlessOneIsChosen(t *testing.T) {
	slowtest.Mark(t)
	t.Parallel()
	c := startGroupCluster(t, keepLevel)
	confirm := "--confirm=" + c.conf.Cluster.String()
	status := func() commandResult { return oarlock(t, "upgrade", "status", c.path, "--json") }
	awaitUpgrades(t, status, "due", "due", "due")
	oarlock(t, "upgrade", "finalize", c.path, confirm, "--group", "2").succeeds(t)
	awaitUpgrades(t, status, "due", "finalized", "due")

	oarlock(t, "upgrade", "hold", c.path, "--group", "2").succeeds(t)
	oarlock(t, "upgrade", "finalize", c.path, confirm).succeeds(t)
	awaitUpgrades(t, status, "finalized", "held", "finalized")
	oarlock(t, "upgrade", "hold", c.path).succeeds(t)
	oarlock(t, "upgrade", "release", c.path, "--group", "3").succeeds(t)
	awaitUpgrades(t, status, "held", "held", "finalized")

	var checks []checkView
	require.NoError(t, json.Unmarshal([]byte(oarlock(t, "verify", c.path, "--json").succeeds(t)), &checks))
	require.Len(t, checks, 3)
	dir := t.TempDir()
	oarlock(t, "state", "save", c.path, "--dir", dir).succeeds(t)
	for i, members := range []int{3, 3, 2} {
		require.Len(t, checks[i].Replicas, members)
		files, err := filepath.Glob(filepath.Join(dir, fmt.Sprintf("group-%d-*.state", i+1)))
		require.NoError(t, err)
		require.Len(t, files, members)
	}

	for _, words := range [][]string{{"release", c.path, "3", confirm}, {"replace", c.path, "3"}, {"save", c.path, "--dir", dir, "--replaced", "3"}} {
		oarlock(t, append([]string{"state"}, words...)...).fails(t, exitFailed, "would miss groups [2 3]", "--group N")
	}
	c.makeLeader(2, "--group", "3")
	oarlock(t, "state", "replace", c.path, "3", "--group", "3", "--force").succeeds(t)
	oarlock(t, "state", "save", c.path, "--dir", dir, "--replaced", "3", "--group", "3").succeeds(t)
	oarlock(t, "state", "save", c.path, "--dir", dir, "--replaced", "3", "--group", "2").fails(t, exitFailed, "server 3")
	c.requireKept(c.connectTo(3), c.written[3])

	c.makeLeader(2, "--group", "1")
	c.makeLeader(2, "--group", "2")
	c.close(1)
	oarlock(t, "verify", c.path).fails(t, exitNoResult, "group 1: not every member", "group 2: not every member")
	oarlock(t, "verify", c.path, "--group", "3").succeeds(t)

	// A command that fails in some groups names them, and does not report success.
	c.open(1)
	oarlock(t, "member", "wait", c.path, "--group", "1").succeeds(t)
	partial := c.raiseLevel()
	partial.fails(t, exitFailed, "group 2: ")
	require.Contains(t, partial.stdout, "group 3: version 1 is active")
}

func TestReadersSeeTheUpgradeStatusAndOnlyAdminsChangeOrCheckAGroup(t *testing.T) {
	slowtest.Mark(t)
	t.Parallel()
	s, port := newSigner(t), testPorts(t, 3)
	c := newTestCluster(t, 3, keepLevel, func(conf *config.Config) {
		conf.TLS = s.sign("server", config.ServerURI(conf.Cluster))
		conf.Rights = config.Rights{Read: []string{"urn:reader"}, Write: []string{"urn:writer"}, Admin: []string{"urn:admin"}}
		for i := range conf.Members {
			conf.Members[i].ClientAddress = fmt.Sprintf("127.0.0.1:%d", port+i)
		}
	})
	flags := make(map[string][]string)
	for _, name := range []string{"unlisted", "reader", "writer", "admin"} {
		flags[name] = clientFlags(s.sign(name, "urn:"+name))
	}
	as := func(name string, words ...string) commandResult {
		return oarlock(t, slices.Concat(flags[name], words)...)
	}
	oarlock(t, "init", c.path).succeeds(t)
	for id := raft.ServerID(1); id <= 3; id++ {
		c.start(id)
	}
	as("admin", "member", "wait", c.path).succeeds(t)
	as("admin", "leader", "transfer", c.path, "1").succeeds(t)
	status := func() commandResult { return as("reader", "upgrade", "status", c.path, "--json") }
	awaitUpgrades(t, status, "due")
	as("unlisted", "upgrade", "status", c.path).fails(t, exitFailed, "permission denied")

	dir, confirm := t.TempDir(), "--confirm="+c.conf.Cluster.String()
	before := "due"
	for _, step := range []struct {
		words  []string
		denied int
		after  string
	}{
		{[]string{"upgrade", "finalize", c.path, confirm}, exitFailed, "finalized"},
		{[]string{"upgrade", "hold", c.path}, exitFailed, "held"},
		{[]string{"upgrade", "release", c.path}, exitFailed, "finalized"},
		{[]string{"verify", c.path}, exitNoResult, "finalized"},
		{[]string{"verify", c.path, "--dismiss"}, exitNoResult, "finalized"},
		{[]string{"state", "save", c.path, "--dir", dir}, exitFailed, "finalized"},
		{[]string{"state", "release", c.path, "3", confirm}, exitFailed, "finalized"},
		{[]string{"state", "replace", c.path, "3", "--force"}, exitFailed, "finalized"},
		{[]string{"state", "save", c.path, "--dir", dir, "--replaced", "3"}, exitFailed, "finalized"},
	} {
		for _, name := range []string{"reader", "writer"} {
			e := as(name, step.words...)
			e.fails(t, step.denied, "permission denied")
			require.Empty(t, e.stdout, "%s: %v", name, step.words)
		}
		require.Equal(t, []string{before}, describeUpgrades(t, status()), step.words)
		as("admin", step.words...).succeeds(t)
		before = step.after
	}
}
