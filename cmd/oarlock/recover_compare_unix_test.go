//go:build unix

package main

import (
	"os/exec"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock/internal/slowtest"
)

func TestComparisonWithASlowSourceShowsProgress(t *testing.T) {
	slowtest.Mark(t)
	t.Parallel()
	c := startedCluster(t, 1)
	data := oarlock(t, "backup", c.path, "-").succeeds(t)
	c.stop()
	command := exec.Command(binary, "recover", c.dataDir(1), "--compare", "/dev/stdin")
	source, err := command.StdinPipe()
	require.NoError(t, err)
	n := runInBackground(t, command, command.Start)
	defer n.kill()
	n.awaitLog("comparing with /dev/stdin: still opening")
	_, err = source.Write([]byte(data[:len(data)-1]))
	require.NoError(t, err)
	n.awaitLog("comparing with /dev/stdin: read ")
	_, err = source.Write([]byte(data[len(data)-1:]))
	require.NoError(t, err)
	require.NoError(t, source.Close())
	n.awaitLog("/dev/stdin is not newer")
}
