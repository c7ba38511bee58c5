package main

import (
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock/cmd/oarlock/internal/inspect"
	"github.com/oarlock/oarlock/internal/catalog"
	"github.com/oarlock/oarlock/internal/slowtest"
)

func TestStatusShowsShardsAndFailsIfOneHasNoLeader(t *testing.T) {
	slowtest.Mark(t)
	t.Parallel()
	c := startedCluster(t, 3)
	require.NotContains(t, oarlock(t, "status", c.path, "--json").succeeds(t), "shards")
	c.createKeyValueShards("users", 7)
	// await returns the first output with an exit status and a line.
	await := func(code int, line string, args ...string) (r commandResult) {
		eventually(t, line, func() error {
			r = oarlock(t, append([]string{"status", c.path}, args...)...)
			if r.code != code || !regexp.MustCompile("(?m)^"+line).MatchString(r.stdout) || code == 0 && strings.Contains(r.stdout, "\nSHARD ") {
				return errors.New(r.stdout + r.stderr)
			}
			return nil
		})
		return r
	}
	r := await(0, `users +kv +7 +3 +0 +0 +0 +0$`)
	require.Regexp(t, `(?m)^3 +- +7 +\d +0 +0 +(up|down)$`, r.stdout)
	require.NotContains(t, r.stdout, fmt.Sprint(catalog.Group/1000))
	await(0, fmt.Sprintf(`(\d +\S+ +%d.*\n){8}`, catalog.Group/1000), "--all")

	c.nodes[1].kill()
	require.Contains(t, await(0, `users +kv +7 +3 +0 +0 +7 +0$`).stderr, "7 of 7 shards have a replica that is down")
	c.nodes[2].kill()
	var view struct{ Shards inspect.Shards }
	require.NoError(t, json.Unmarshal([]byte(await(exitFailed, ` +"no_leader": 7`, "--json").stdout), &view))
	require.Equal(t, []inspect.SetStatus{{Name: "users", Kind: "kv", Shards: 7, Replicas: 3, NoLeader: 7}}, view.Shards.Sets)
	await(exitFailed, `users/6 +\d+ +0 +no leader; server 1 `)
	await(exitFailed, `2 +- +7 +0 +0 +0 +(no answer|down)$`)
}

func TestGroupListShowsAStoppedShardWhoseServerIsUp(t *testing.T) {
	slowtest.Mark(t)
	t.Parallel()
	c := startedCluster(t, 1)
	c.createKeyValueShards("users", 2)
	require.Empty(t, c.listedShards("--problems"))
	stopped, store := c.listedShards()[1].Group, c.asMember(1).Store
	c.stop()
	// A store in memory does not open a shard that has a directory.
	require.NoError(t, os.MkdirAll(filepath.Join(c.dataDir(1), "shards", store.String(), fmt.Sprint(stopped)), 0o700))
	c.start(1)
	eventually(t, "only that shard is listed", func() error {
		if rows := c.listedShards("--problems"); len(rows) != 1 || rows[0].Group != stopped || !strings.Contains(rows[0].Problem, "no leader") {
			return fmt.Errorf("the list is %v", rows)
		}
		return nil
	})
}

func TestGroupListHasNoResultIfTheShardsCannotBeObserved(t *testing.T) {
	for _, shards := range []*inspect.Shards{nil, {Failure: errors.New("no copy of the catalog")}} {
		_, incomplete := observedProblems(shards)
		require.ErrorContains(t, incomplete, "the list may be incomplete")
		require.Equal(t, exitNoResult, exitStatus("oarlock group list", incomplete))
	}
	_, incomplete := observedProblems(new(inspect.Shards))
	require.NoError(t, incomplete)
}
