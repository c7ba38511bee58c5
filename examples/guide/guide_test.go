package guide

import (
	"context"
	"fmt"
	"path/filepath"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock"
	"github.com/oarlock/oarlock/examples/internal/exampletest"
	"github.com/oarlock/oarlock/statemachine/smtest"
)

func TestPageShowsThisCode(t *testing.T) {
	exampletest.RequirePageShows(t, "../../docs/go/guide.md", "guide.go", "guide_test.go")
}

func TestCounterIsDeterministic(t *testing.T) {
	smtest.Run(t, func() oarlock.StateMachine { return &counter{} }, smtest.Options{
		Examples:           [][]byte{[]byte("1"), []byte("-20")},
		SnapshotsUnchecked: true, // The snapshot has no checksum; the server adds one.
	})
}

func TestGuideCodeRunsOnThreeServers(t *testing.T) {
	t.Parallel()
	ctx, cancel := context.WithTimeout(t.Context(), 2*time.Minute)
	defer cancel()
	port := exampletest.FreePorts(t, 3)
	var members []oarlock.Member
	var addresses []string
	for i := range 3 {
		addresses = append(addresses, fmt.Sprint("127.0.0.1:", port+i))
		members = append(members, oarlock.Member{ID: oarlock.ServerID(i + 1), Address: addresses[i]})
	}
	var nodes []*oarlock.Node
	for _, m := range members {
		node, err := start(ctx, m.ID, t.TempDir(), members...)
		require.NoError(t, err)
		t.Cleanup(func() { require.NoError(t, node.Close()) })
		nodes = append(nodes, node)
	}
	for _, node := range nodes {
		require.NoError(t, node.WaitReady(ctx))
	}
	value, err := nodes[2].Propose(ctx, []byte("41"))
	require.NoError(t, err)
	require.Equal(t, "41", string(value))

	file := filepath.Join(t.TempDir(), "daily.backup")
	require.NoError(t, backUp(ctx, nodes[1], file))
	value, err = addRemotely(ctx, addresses...)
	require.NoError(t, err)
	require.Equal(t, "42", string(value))
	require.NoError(t, nodes[0].Rollback(ctx, file, oarlock.RollbackOptions{}))
	value, err = nodes[1].Query(ctx, nil)
	require.NoError(t, err)
	require.Equal(t, "41", string(value))
}

func TestClientWithTLSNamesItsMissingFile(t *testing.T) {
	_, err := connectWithTLS("127.0.0.1:4501")
	require.ErrorContains(t, err, "client-app.crt")
}
