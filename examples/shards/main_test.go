package main

import (
	"context"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock"
	"github.com/oarlock/oarlock/examples/internal/exampletest"
	"github.com/oarlock/oarlock/server/servertest"
)

func TestGuideShowsThisProgram(t *testing.T) {
	page, err := os.ReadFile("../../docs/build/shards.md")
	require.NoError(t, err)
	_, section, _ := strings.Cut(string(page), "## Use shards in Go\n")
	section, _, _ = strings.Cut(section, "\n## ")
	file := filepath.Join(t.TempDir(), "shards.md")
	require.NoError(t, os.WriteFile(file, []byte(section), 0o600))
	exampletest.RequirePageShows(t, file, "main.go")
}

func TestEveryServerCountsTheSameWordsAlsoWhenOneHasStopped(t *testing.T) {
	if testing.Short() {
		t.Skip("slow: make test-all runs it")
	}
	t.Chdir(t.TempDir())
	port := exampletest.FreePorts(t, 3)
	list := fmt.Sprintf("1@127.0.0.1:%d,2@127.0.0.1:%d,3@127.0.0.1:%d", port, port+1, port+2)
	var nodes []*oarlock.Node
	for id := oarlock.ServerID(1); id <= 3; id++ {
		node, err := start(t.Context(), id, list)
		require.NoError(t, err)
		t.Cleanup(func() { require.NoError(t, node.Close()) })
		nodes = append(nodes, node)
	}
	ctx, cancel := context.WithTimeout(t.Context(), 2*time.Minute)
	defer cancel()
	var out strings.Builder
	require.NoError(t, count(ctx, nodes[0], strings.NewReader("oar lock oar"), &out))
	require.NoError(t, nodes[0].Close())
	require.NoError(t, count(ctx, nodes[1], strings.NewReader("boat oar"), &out))
	require.Equal(t, "oar 1\nlock 1\noar 2\n2 distinct words\nboat 1\noar 3\n3 distinct words\n", out.String())
}

func TestFolderWithAClusterFileNeedsNoList(t *testing.T) {
	exampletest.EnterFormattedFolder(t)
	node, err := start(t.Context(), 1, "not a list")
	require.NoError(t, err)
	t.Cleanup(func() { require.NoError(t, node.Close()) })
	ctx, cancel := context.WithTimeout(t.Context(), 2*time.Minute)
	defer cancel()
	_, err = node.CreateShards(ctx, "words", oarlock.ShardOptions{Kind: "counts", Count: 1})
	require.NoError(t, err)
}

func TestCountSurvivesACrash(t *testing.T) { synctest.Test(t, countAndCrash) }

func countAndCrash(t *testing.T) {
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	cluster := servertest.Start(t, servertest.Options{
		Machine: func(oarlock.ServerID) oarlock.StateMachine { return words.New() },
		Kinds:   func(oarlock.ServerID) map[string]oarlock.Kind { return kinds },
	})
	set, err := cluster.Client().CreateShards(ctx, "words", oarlock.ShardOptions{Kind: "counts", Count: 4})
	require.NoError(t, err)
	for id := oarlock.ServerID(1); id <= 3; id++ {
		require.NoError(t, cluster.Crash(id))
		times, err := words.Propose(ctx, set.For("oar"), "oar")
		require.NoError(t, err)
		require.EqualValues(t, id, times)
		require.NoError(t, cluster.Start(id))
		require.NoError(t, cluster.Settle(ctx))
	}
}
