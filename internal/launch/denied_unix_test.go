//go:build unix

package launch

import (
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock/config"
	"github.com/oarlock/oarlock/internal/node"
	"github.com/oarlock/oarlock/internal/slowtest"
	"github.com/oarlock/oarlock/internal/system/osfile"
	"github.com/oarlock/oarlock/internal/testcluster"
	"github.com/oarlock/oarlock/raft"
	"github.com/oarlock/oarlock/statemachine/kv"
)

// nobody is the user of the servers, if root runs the tests. These tests change the user of the process, so none is parallel.
const nobody = 65534

// unprivilegedDir returns a new directory. Until the test ends, permissions apply to the process.
func unprivilegedDir(t *testing.T) string {
	dir := t.TempDir()
	if os.Geteuid() == 0 {
		require.NoError(t, os.Chmod(filepath.Dir(dir), 0o755))
		require.NoError(t, os.Chown(dir, nobody, -1))
		require.NoError(t, syscall.Seteuid(nobody))
		t.Cleanup(func() { require.NoError(t, syscall.Seteuid(0)) })
	}
	return dir
}

func singleServer(t *testing.T, dir string) Options {
	listener := testcluster.Listen(t)
	return Options{
		ID: 1, Cluster: "denied", Dir: dir, Address: "localhost:1", Listener: listener, Node: node.Options{Machine: kv.New()},
		Settings: map[string]string{"log.segment_bytes": "1 MiB"},
	}
}

// serveBriefly starts a server, waits until it is ready, and closes it.
func serveBriefly(t *testing.T, dir string, start func(Options) (*node.Node, error)) error {
	n, err := start(singleServer(t, dir))
	if err != nil {
		return err
	}
	err = n.WaitReady(t.Context(), raft.DefaultGroup)
	if closed := n.Close(); err == nil {
		return closed
	}
	return err
}

func runAlone(t *testing.T) func(Options) (*node.Node, error) {
	return func(o Options) (*node.Node, error) { return Run(t.Context(), o) }
}

func createAlone(o Options) (*node.Node, error) { return Create(o) }

func requireExplained(t *testing.T, err error, want string) {
	t.Helper()
	assert.ErrorIs(t, err, fs.ErrPermission)
	assert.Equal(t, 1, strings.Count(err.Error(), want), "%v\nlacks %s", err, want)
	assert.NotContains(t, err.Error(), "delete")
}

func TestFirstStartInADirectoryOfRootNamesItsOwnerAndMode(t *testing.T) {
	if os.Geteuid() != 0 {
		t.Skip("only root can make a directory of another user")
	}
	for name, start := range map[string]func(Options) (*node.Node, error){"Run": runAlone(t), "Create": createAlone} {
		for _, mode := range []fs.FileMode{0o700, 0o755} {
			t.Run(fmt.Sprintf("%s in %#o", name, mode), func(t *testing.T) {
				ofRoot := filepath.Join(t.TempDir(), "data")
				require.NoError(t, os.Mkdir(ofRoot, mode))
				require.NoError(t, os.Chmod(filepath.Dir(ofRoot), 0o755))
				unprivilegedDir(t)
				facts := fmt.Sprintf("%s has mode %#o and belongs to user 0, and this process runs as user %d: ", ofRoot, mode, nobody)
				requireExplained(t, serveBriefly(t, ofRoot, start), fmt.Sprintf("%srun chown -R %d %s", facts, nobody, ofRoot))
				below := filepath.Join(ofRoot, "1")
				requireExplained(t, serveBriefly(t, below, start), facts+"create "+below)
			})
		}
	}
}

func TestEveryStartNamesTheModeOfAClosedDirectory(t *testing.T) {
	dir := filepath.Join(unprivilegedDir(t), "data")
	require.NoError(t, os.Mkdir(dir, 0))
	for _, start := range []func(Options) (*node.Node, error){
		runAlone(t), createAlone, Start,
		func(o Options) (*node.Node, error) { return Join(t.Context(), o, "localhost:2") },
		func(o Options) (*node.Node, error) { return Restore(o, filepath.Join(dir, "backup")) },
	} {
		err := serveBriefly(t, dir, start)
		requireExplained(t, err, dir+" has mode 0 ")
		require.ErrorContains(t, err, "chmod -R u+rwX "+dir)
	}
}

func TestServerFromAConfigurationNamesTheModeOfAClosedDirectory(t *testing.T) {
	dir := unprivilegedDir(t)
	c, err := config.Generate(1, dir, 1)
	require.NoError(t, err)
	require.NoError(t, c.Format(1))
	require.NoError(t, os.Chmod(dir, 0))
	t.Cleanup(func() { require.NoError(t, os.Chmod(dir, 0o700)) })
	_, err = c.OpenServer(1, kv.New(), nil)
	requireExplained(t, err, dir+" has mode 0 ")
}

func TestStartThatCannotOpenAFileOfItsStoreNamesTheFilesMode(t *testing.T) {
	slowtest.Mark(t)
	dir := filepath.Join(unprivilegedDir(t), "data")
	named := func(o Options) (*node.Node, error) {
		o.Name = "first" // The name goes into a file of its own.
		return Run(t.Context(), o)
	}
	require.NoError(t, serveBriefly(t, dir, named))
	refused := 0
	require.NoError(t, filepath.WalkDir(dir, func(path string, _ fs.DirEntry, err error) error {
		info, statErr := os.Stat(path)
		if err != nil || statErr != nil {
			return nil //nolint:nilerr // An earlier start has replaced the file.
		}
		require.NoError(t, os.Chmod(path, 0))
		if err := serveBriefly(t, dir, runAlone(t)); err != nil { // A server can start without some files.
			requireExplained(t, err, path+" has mode 0 ")
			refused++
		}
		return osfile.IgnoreMissing(os.Chmod(path, info.Mode()))
	}))
	require.Greater(t, refused, 5)
	require.NoError(t, serveBriefly(t, dir, runAlone(t)))
}
