package main

import (
	"context"
	"fmt"
	"regexp"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock/cmd/oarlock/internal/demo"
	"github.com/oarlock/oarlock/internal/slowtest"
)

func TestDemoRecoversFromOneOfThreeDisks(t *testing.T) {
	slowtest.Mark(t)
	t.Parallel()
	out := oarlock(t, "demo", "recover", "--keys", "500", "--writers", "8", "--dir", t.TempDir()).succeeds(t)
	require.Regexp(t, `(?s)backup of everything.*SIGKILL server \d and delete its data.*SIGKILL.*up to its last entry`, out)
	require.Regexp(t, `read back everything that was acknowledged: [\d,]+ keys, 0 missing or wrong`, out)
	require.Regexp(t, `acknowledged before the backup: [\d,]+ keys, 0 missing or wrong`, out)
	require.Regexp(t, `(?s) 20 keys were deleted.*the state at entry \d+: [\d,]+ keys, 0 missing or wrong`, out)
}

func TestDemoKillsLeadersAndLosesNothing(t *testing.T) {
	slowtest.Mark(t)
	t.Parallel()
	dir := t.TempDir()
	e := oarlock(t, "demo", "--keys", "500", "--dir", dir)
	e.succeeds(t)
	for _, line := range []string{
		`three servers: one process each, logs on disk, TCP between them`,
		`server [123] is leader in term \d+\n`,
		`(?s)(SIGKILL server [123], the leader.*){3}`,
		`SIGKILL server [123], a follower`,
		`server [123] is still leader; next write after \d+ ms`,
		`(?s)(server [123] caught up \d+ ms after its restart.*){4}`,
		`read back [\d,]+ acknowledged keys: 0 missing or wrong`,
		`keys acknowledged +[\d,]+, each applied once`,
		`missing or wrong +0\n`,
		`state +equal on all three servers`,
		`leader killed +3 times; writes resumed after \d+ ms, \d+ ms, \d+ ms`,
		`killed servers +caught up after (\d+ ms(, )?){4}\n`,
		`\n  nothing was lost\n`,
	} {
		require.Regexp(t, regexp.MustCompile(line), e.stdout)
	}
	require.NotContains(t, e.stdout, "\x1b[", "colours are for terminals")
	require.Empty(t, e.stderr)
}

func TestDemoSpreadsShardsOverServersThatComeAndGo(t *testing.T) {
	slowtest.Mark(t)
	t.Parallel()
	out := oarlock(t, "demo", "shards", "--count", "20", "--keys", "200", "--writers", "2", "--dir", t.TempDir()).succeeds(t)
	require.Regexp(t, `(?s)(20 replicas, leads [67]\n.*){3}(12 replicas, leads \d\n.*){10}(15 replicas, leads \d\n.*){4}`, out)
	require.Regexp(t, `read back [\d,]+ acknowledged keys: 0 missing or wrong`, out)
	require.NotContains(t, out, "\x1b[", "colours are for terminals")
}

func TestDemoRestartsEveryServerAndNoCallFails(t *testing.T) {
	slowtest.Mark(t)
	t.Parallel()
	skipWithoutSIGTERM(t)
	e := oarlock(t, "demo", "restart", "--keys", "500", "--writers", "8", "--dir", t.TempDir())
	e.succeeds(t)
	for _, line := range []string{
		`SIGTERM server [123], the leader`,
		`(?s)(SIGTERM server [123], .*it exited after \d+ ms, and server [123] is leader.*caught up.*longest time without.*){3}`,
		`(?s)longest time without an acknowledged write in each step .*restart server 1, .*restart server 2, .*`,
		`calls that failed +0\n`,
		`missing or wrong +0\n`,
		`state +equal on all three servers`,
		`\n  nothing was lost\n`,
	} {
		require.Regexp(t, regexp.MustCompile(line), e.stdout)
	}
	require.NotContains(t, e.stdout, "\x1b[")
	require.Empty(t, e.stderr)
}

func TestDemoGrowsToFiveServersAndShrinksToOne(t *testing.T) {
	slowtest.Mark(t)
	t.Parallel()
	skipWithoutSIGTERM(t)
	e := oarlock(t, "demo", "grow", "--keys", "700", "--writers", "8", "--dir", t.TempDir())
	e.succeeds(t)
	for _, line := range []string{
		`(?s)one server: .*server 1 is leader.*four servers join`,
		`(?s)\$ oarlock join cluster.toml 2 --address .*\$ oarlock member add cluster.toml 2\n.*two voters after`,
		`(?s)three voters after.*\$ oarlock member add cluster.toml 4 5\n.*five voters after`,
		`all five servers have [\d,]+ keys, state [0-9a-f]{16}`,
		`(?s)\$ oarlock member remove cluster.toml 1\n.*four left.*\$ oarlock member remove cluster.toml 2 3\n.*two left.*one left`,
		`read back [\d,]+ acknowledged keys: 0 missing or wrong`,
		`(?s)longest time without an acknowledged write in each step .*add server 2 .*add servers 4 and 5 .*remove server 1 \(1 is leader\) .*remove server 5`,
		`calls that failed +0\n`,
		`state +on the last server`,
		`\n  nothing was lost\n`,
	} {
		require.Regexp(t, regexp.MustCompile(line), e.stdout)
	}
	require.NotContains(t, e.stdout, "\x1b[")
	require.Empty(t, e.stderr)
}

func TestDemoThatFindsALossExitsWithItsOwnStatus(t *testing.T) {
	c := newDemo()
	c.SetContext(t.Context())
	err := runDemo(&demo.Options{Keys: 1, Writers: 1}, func(context.Context, demo.Options) error {
		return fmt.Errorf("a write failed: %w", demo.LossError("key 1 was written twice"))
	})(c, nil)
	require.Equal(t, exitLost, exitStatus("oarlock demo", err))
}
