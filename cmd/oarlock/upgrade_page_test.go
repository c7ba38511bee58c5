package main

import (
	"fmt"
	"os/exec"
	"path/filepath"
	"slices"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock/internal/slowtest"
)

// bankCluster starts the cluster that the pages on upgrades assume: version 1 of the bank, not finalized, with one euro.
const bankCluster = `oarlock init cluster.toml >/dev/null --port $port
sed 's/^# manual_finalize.*/manual_finalize = true/' cluster.toml >edited && mv edited cluster.toml
cluster=$(sed -n 's/^id = "\(.*\)"/\1/p' cluster.toml)
for id in 1 2 3; do bank-v1 node $id 2>>server-$id.log & echo $! >server-$id.pid; done
oarlock member wait cluster.toml
bank-v1 deposit
`

func TestCommandsOfTheUpgradePagePrintWhatThePageShows(t *testing.T) {
	slowtest.Mark(t)
	t.Parallel()
	programs, port := t.TempDir(), testPorts(t, 3)
	for _, version := range []string{"v1", "v2"} {
		// With a cold cache, a build can take longer than commandTimeout.
		out, err := exec.Command("go", "build", "-o", filepath.Join(programs, "bank-"+version), "../../examples/upgrade/"+version).CombinedOutput()
		require.NoError(t, err, "%s", out)
	}
	blocks := shellBlock.FindAllStringSubmatch(readPage(t, "operate/upgrades", port)+readPage(t, "build/upgrade-application", port), -1)
	require.NotEmpty(t, blocks)
	start := fmt.Sprintf("PATH='%s':$PATH port=%d\n%s", programs, port, bankCluster)
	// The bank is a Model, so its saved state must also be readable as text.
	save := []string{"", "oarlock state save cluster.toml\ncat states/*-server-3.txt\n", `state["Balance"] = 75`}
	runBlocks(t, slices.Concat([][]string{{"", start, ""}}, blocks, [][]string{save}))
}
