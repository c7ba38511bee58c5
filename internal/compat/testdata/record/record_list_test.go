package compat

import (
	"encoding/json"
	"os"
	"path/filepath"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock"
)

func TestRecordList(t *testing.T) {
	c := newListedCluster(t, t.TempDir())
	first, second, witness := c.run(1), c.run(2), c.run(listedWitness)
	for _, n := range []*oarlock.Node{first, second, witness} {
		require.NoError(t, n.WaitReady(c.ctx))
	}
	c.write(second, "on all servers")
	require.NoError(t, second.Close())
	text, err := json.Marshal(c.write(first, "only on server 1 and the witness"))
	require.NoError(t, err)
	require.NoError(t, witness.Close())
	require.NoError(t, first.Close())
	writeZip(t, c.dir, filepath.Join(*to, "list.zip"))
	require.NoError(t, os.WriteFile(filepath.Join(*to, "list.json"), append(text, '\n'), 0o644))
}
