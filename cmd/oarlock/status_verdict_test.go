package main

import (
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock/client"
	"github.com/oarlock/oarlock/cmd/oarlock/internal/inspect"
)

func TestStatusShowsTheLastGoodBackup(t *testing.T) {
	t.Parallel()
	c := startedCluster(t, 1)
	c.leader()
	before := oarlock(t, "status", c.path, "--json")
	require.NotContains(t, before.succeeds(t), "last_backup")
	require.NotContains(t, before.stderr, "last good backup")

	oarlock(t, "backup", c.path, filepath.Join(t.TempDir(), "daily.backup")).succeeds(t)
	after := oarlock(t, "status", c.path, "--json")
	require.Contains(t, after.succeeds(t), `"last_backup": "2`)
	require.Contains(t, after.stderr, "last good backup: 2")
}

func TestLastBackupOfAGroupIsTheNewestThatAnyServerKnows(t *testing.T) {
	t.Parallel()
	now := time.Date(2026, 1, 31, 14, 5, 0, 0, time.UTC)
	knows := func(at time.Time) inspect.Answer {
		return inspect.Answer{Status: client.Status{Groups: []client.GroupStatus{{Group: 1, LastBackup: at}, {Group: 2}}}}
	}
	var out strings.Builder
	printLastBackups(&out, []inspect.Answer{knows(now.Add(-time.Hour)), knows(now.Add(-time.Minute)), knows(time.Time{})}, nil, now)
	require.Equal(t, "last good backup of group 1: 2026-01-31T14:04:00Z, 1m ago\nthe cluster has no complete backup: none is known for group 2\n", out.String())
}

func TestLastBackupOfAClusterIsThatOfItsWorstShard(t *testing.T) {
	t.Parallel()
	now := time.Date(2026, 1, 31, 14, 5, 0, 0, time.UTC)
	answers := []inspect.Answer{{Status: client.Status{Groups: []client.GroupStatus{{Group: 1, LastBackup: now.Add(time.Hour)}}}}}
	for want, shards := range map[string]*inspect.Shards{
		"15:05:00Z, 1h in the future":  nil,
		"14:04:00Z, 1m ago\n  b has":   {Backups: []inspect.Backup{{Of: "a", Time: now}, {Of: "b", Time: now.Add(-time.Minute)}}},
		"none is known for b":          {Backups: []inspect.Backup{{Of: "a", Time: now}, {Of: "b"}}},
		"none is known for the shards": {Failure: client.ErrDenied},
	} {
		var out strings.Builder
		printLastBackups(&out, answers, shards, now)
		require.Contains(t, out.String(), want)
	}
}
