package main

import (
	"errors"
	"path/filepath"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock/config"
	"github.com/oarlock/oarlock/internal/slowtest"
	"github.com/oarlock/oarlock/raft"
)

func TestStatusSaysWhatTheLossOfEachZoneWouldStop(t *testing.T) {
	slowtest.Mark(t)
	t.Parallel()
	c := startedCluster(t, 3, func(conf *config.Config) {
		require.NoError(t, errors.Join(conf.Set("member.1.tags.zone", "east"), conf.Set("member.2.tags.zone", "east"), conf.Set("member.3.tags.zone", "west")))
	})
	c.createKeyValueShards("users", 2)
	await := func(lines string, args ...string) (r commandResult) {
		eventually(t, lines, func() error {
			r = oarlock(t, append([]string{"status", c.path}, args...)...)
			if r.code != 0 || !strings.Contains(r.stderr, lines) {
				return errors.New(r.stdout + r.stderr)
			}
			return nil
		})
		return r
	}
	r := await(`the loss of zone "east" (servers 1,2) would stop group 1 and 2 of 2 shards`+"\n"+
		`the loss of zone "west" (server 3) would stop nothing`+"\n", "--json")
	require.Equal(t, []any{
		map[string]any{"zone": "east", "servers": []any{1.0, 2.0}, "stopped_groups": []any{1.0}, "stopped_shards": 2.0},
		map[string]any{"zone": "west", "servers": []any{3.0}, "stopped_groups": []any{}, "stopped_shards": 0.0},
	}, decoded[object](t, r)["zones"])
	require.NotContains(t, oarlock(t, "status", c.path, "--group", "1").stderr, "would stop", "the shards were not considered")
	c.nodes[1].kill()
	await(`(server 3) would stop nothing, if all other servers were up`)
}

func TestJoinWritesTheZoneAndCopiesTheSettingForShards(t *testing.T) {
	slowtest.Mark(t)
	t.Parallel()
	c := startedCluster(t, 1, func(conf *config.Config) { conf.ShardsFollowVoters = true })
	address, created := unusedAddress(t), filepath.Join(t.TempDir(), "two.toml")
	for path, from := range map[string][]string{c.path: nil, created: {"--from", c.member(1).Address}} {
		join := func(zone string) commandResult {
			return oarlock(t, append([]string{"join", path, "2", "--address", address, "--zone", zone}, from...)...)
		}
		join("a\x1b").fails(t, exitUsage, "--zone", "control characters")
		join("west").succeeds(t)
		conf, err := config.Load(path)
		require.NoError(t, err)
		require.Equal(t, map[raft.ServerID]string{1: c.member(1).Address, 2: address}, conf.ClientAddresses())
		require.Equal(t, map[string]string{"zone": "west"}, conf.Profile(2).Tags)
		require.True(t, conf.ShardsFollowVoters)
		join("east").fails(t, exitUsage, "not in that zone", `tags.zone = "east"`)
		join("west").fails(t, exitFailed, "already formatted")
	}
}
