package main

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock/raft"
)

// buildFaulty builds testdata/faulty with the module in a directory. edits maps parts of the source to their replacements.
func buildFaulty(t *testing.T, module, name string, edits map[string]string) string {
	original, err := os.ReadFile(filepath.Join("testdata", "faulty", "main.go"))
	require.NoError(t, err)
	source, path := string(original), filepath.Join(t.TempDir(), name)
	for from, to := range edits {
		require.Equal(t, 1, strings.Count(source, from), from)
		source = strings.Replace(source, from, to, 1)
	}
	require.NoError(t, os.WriteFile(path+".go", []byte(source), 0o600))
	goBuild(t, module, "-o", path, path+".go")
	return path
}

func faultyCommand(operation string, arguments map[string]any) any {
	arguments["Op"], arguments["Via"] = operation, []byte("10.0.0.1")
	return arguments
}

func TestFaultyModelGivesTheResultsOfTheReleaseInAMixedCluster(t *testing.T) {
	t.Parallel()
	skipIfShort(t)
	app := typedApplication{
		release: release030, old: releasedProgram(t, release030, "faulty"), current: buildFaulty(t, ".", "faulty", nil),
		encode: faultyCommand, readyResult: []any{"", nil},
	}
	t.Run("one release of the model", app.upgradeAndDowngrade)
	t.Run("two releases of the model", app.changeSchemaInAMixedCluster)
}

// changeSchemaInAMixedCluster rolls out a release that drops a field and fills a new one, on both versions of oarlock.
func (app typedApplication) changeSchemaInAMixedCluster(t *testing.T) {
	edits := map[string]string{
		"Unused   int":              "_ struct{} `oarlock:\"dropped=Unused\"`",
		"Balance grade":             "Balance grade; Calls int",
		"b.Accounts[c.Account] = a": "a.Calls++; b.Accounts[c.Account] = a",
		"model.Query = show":        "model.Version(2, nil, nil).Query = show",
	}
	old := buildFaulty(t, filepath.Dir(releasedBinary(t, app.release)), "second-"+app.release, edits)
	current := buildFaulty(t, ".", "second", edits)
	c, single := app.startWithOracle(t)
	compare := func() {
		c.runUnderEachLeader()
		oarlock(t, "verify", c.path).succeeds(t)
	}
	compare()
	oarlock(t, "upgrade", "hold", c.path).succeeds(t)
	c.restartAs(current, 1, 3) // Server 3 will lead the activation.
	c.restartAs(old, 2)
	compare()

	require.Zero(t, single.nodes[1].terminate())
	single.startAs(old, 1)
	oarlock(t, "upgrade", "release", c.path).succeeds(t)
	for _, each := range []*typedCluster{c, single} {
		eventually(t, "the release is active", func() error {
			g, err := each.group(each.leader())
			if err == nil && g.Upgrade.Version != 2 {
				err = fmt.Errorf("%+v", g.Upgrade)
			}
			return err
		})
	}
	compare()
	c.restartAs(old, 1, 3)
	compare()
}

func TestBuildThatForgetsAVersionIsReportedAndCanGoBack(t *testing.T) {
	t.Parallel()
	skipIfShort(t)
	first := buildFaulty(t, ".", "first", nil)
	harmless := buildFaulty(t, ".", "harmless", map[string]string{"log.Fatal(node.Err())": "log.Panic(node.Err())"})
	changed := buildFaulty(t, ".", "changed", map[string]string{"+= c.Amount": "+= 2 * c.Amount"})
	c := &typedCluster{testCluster: newTestCluster(t, 1), running: map[raft.ServerID]string{}}
	oarlock(t, "init", c.path).succeeds(t)
	c.startAs(first, 1)
	_, err := c.propose(c.connect(), c.marshal(faultyCommand("add", map[string]any{"Account": "b", "Amount": 250})))
	require.NoError(t, err)
	oarlock(t, "verify", c.path).succeeds(t)
	requireBalance := func() {
		oarlock(t, "member", "wait", c.path).succeeds(t)
		state, err := c.connect().Query(t.Context(), nil)
		require.NoError(t, err)
		require.Contains(t, string(state), "b:b250 ")
	}

	c.nodes[1].kill() // A clean stop would take a snapshot, and leave nothing to replay.
	c.startAs(harmless, 1)
	requireBalance()
	c.nodes[1].kill()
	c.startAs(changed, 1)
	oarlock(t, "member", "wait", c.path).fails(t, exitFailed, "executes entries", "start the previous program")
	oarlock(t, "snapshot", c.path).succeeds(t)
	require.Zero(t, c.nodes[1].terminate())
	c.startAs(first, 1)
	requireBalance()
}
