package oarlock_test

import (
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock"
	"github.com/oarlock/oarlock/archive"
	"github.com/oarlock/oarlock/internal/testcluster"
)

func TestApplicationIsRestoredAndRolledBackFromTheArchiveOfItsServer(t *testing.T) {
	t.Parallel()
	ctx := testcluster.Context(t)
	dir, m := t.TempDir(), wordsModel()
	destination := filepath.Join(dir, "archive")
	options := func(name string) oarlock.Options {
		o := testOptions(t, filepath.Join(dir, name), 1, freeAddress(t), m.New())
		o.Cluster, o.Settings["archive.directory"], o.Settings["archive.interval"] = name, destination, "50ms"
		return o
	}
	awaitArchived := func(node *oarlock.Node) (end archive.Range) {
		status, _ := node.Server().GroupStatus(1)
		for since := time.Now(); !end.To.After(since) || end.Last < status.Applied; time.Sleep(20 * time.Millisecond) {
			info, err := archive.Describe(ctx, archive.Directory(destination))
			require.NoError(t, ctx.Err(), "%v", err)
			if len(info.Ranges) > 0 {
				end = info.Ranges[len(info.Ranges)-1]
			}
		}
		return end
	}
	count := func(node *oarlock.Node) int {
		n, err := m.Propose(ctx, node, "hello")
		require.NoError(t, err)
		return n
	}

	node, err := oarlock.Create(options("old"))
	require.NoError(t, err)
	closeAtCleanup(t, node)
	require.Equal(t, 1, count(node))
	awaitArchived(node)
	require.Equal(t, 2, count(node))
	afterTwo := awaitArchived(node)
	require.Equal(t, 3, count(node))
	require.NoError(t, node.Rollback(ctx, destination, oarlock.RollbackOptions{Until: afterTwo.Last, Scratch: dir}))
	require.Equal(t, 3, count(node))
	awaitArchived(node)
	require.NoError(t, node.Close())

	before, err := archive.Check(ctx, archive.Directory(destination))
	require.NoError(t, err)
	restored, err := oarlock.Restore(options("new"), destination)
	require.NoError(t, err)
	closeAtCleanup(t, restored)
	require.Equal(t, 4, count(restored))
	// The new cluster has the same setting, but must not write into the archive that it came from.
	testcluster.Wait(t, "the archive is refused", func() bool {
		return strings.Contains(strings.Join(restored.Status().Problems, "\n"), "is the archive of group 1 of cluster")
	})
	after, err := archive.Check(ctx, archive.Directory(destination))
	require.NoError(t, err)
	require.Equal(t, before, after)
}

func TestServerBeginsNoSecondArchiveInItsEmptyDirectory(t *testing.T) {
	t.Parallel()
	ctx := testcluster.Context(t)
	dir, address, m := t.TempDir(), freeAddress(t), wordsModel()
	start := func(destination string) *oarlock.Node {
		o := testOptions(t, dir, 1, address, m.New())
		o.Settings["archive.directory"], o.Settings["archive.interval"] = destination, "20ms"
		node, err := oarlock.Run(ctx, o)
		require.NoError(t, err)
		closeAtCleanup(t, node)
		_, err = m.Propose(ctx, node, "hello")
		require.NoError(t, err, "the server serves in any case")
		return node
	}
	archiveIn := func(destination string) {
		node := start(destination)
		status, _ := node.Server().GroupStatus(1)
		testcluster.Wait(t, "the write is archived", func() bool {
			info, err := archive.Describe(ctx, archive.Directory(destination))
			return err == nil && len(info.Ranges) > 0 && info.Ranges[len(info.Ranges)-1].Last >= status.Applied
		})
		require.NoError(t, node.Close())
	}
	first, away := filepath.Join(t.TempDir(), "archive"), filepath.Join(t.TempDir(), "disk")
	archiveIn(first)
	archiveIn(filepath.Join(t.TempDir(), "another"))

	require.NoError(t, os.Rename(first, away))
	node := start(first)
	testcluster.Wait(t, "the refusal", func() bool {
		return strings.Contains(strings.Join(node.Status().Problems, "\n"), first+" --new` until it logs")
	})
	require.NoError(t, node.Close())
	require.NoDirExists(t, first)

	require.NoError(t, os.Rename(away, first))
	archiveIn(first)
}
