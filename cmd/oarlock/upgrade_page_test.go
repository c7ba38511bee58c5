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

// bankCluster starts the cluster that the pages on upgrades assume: version 1 of the bank, with one euro.
const bankCluster = `export BANK_MEMBERS=1@127.0.0.1:$port,2@127.0.0.1:$((port + 1)),3@127.0.0.1:$((port + 2))
export OARLOCK_CONFIG=data/1
for id in 1 2 3; do bank-v1 node $id 2>>server-$id.log & echo $! >server-$id.pid; done
until [ -e data/1/cluster.toml ]; do sleep 0.1; done
oarlock member wait
bank-v1 deposit
`

// bankFromAFile runs the bank in a folder that `oarlock init` has prepared.
const bankFromAFile = `oarlock init cluster.toml >/dev/null --port $port
for id in 1 2 3; do bank-v1 node $id 2>>server-$id.log & done
oarlock member wait cluster.toml
bank-v1 deposit
bank-v1 show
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
	blocks := shellBlock.FindAllStringSubmatch(readPage(t, "operate/upgrades", port)+readPage(t, "build/releases", port), -1)
	require.NotEmpty(t, blocks)
	setup := fmt.Sprintf("PATH='%s':$PATH port=%d\n", programs, port)
	// The bank is a Model, so its saved state must also be readable as text.
	save := []string{"", "oarlock state save\ncat states/*-server-3.txt\n", `state["Balance"] = 75`}
	runBlocks(t, slices.Concat([][]string{{"", setup + bankCluster, ""}}, blocks, [][]string{save}))
	runBlocks(t, [][]string{{"", setup + bankFromAFile, "balance 1"}})
}
