//go:build unix

package workdir

import (
	"os"
	"path/filepath"
	"testing"

	"github.com/stretchr/testify/require"
)

func TestAbsolutePathNamesTheSameFileDespiteSymbolicLinks(t *testing.T) {
	root := t.TempDir()
	require.NoError(t, os.MkdirAll(filepath.Join(root, "real", "work"), 0o700))
	require.NoError(t, os.Symlink(filepath.Join("real", "work"), filepath.Join(root, "link")))
	require.NoError(t, os.WriteFile(filepath.Join(root, "real", "file"), nil, 0o600))
	for dir, name := range map[string]string{"link": "../file", ".": "link/../file", "real": "file"} {
		t.Chdir(filepath.Join(root, dir)) // This also sets $PWD.
		absolute := Absolute(name)
		t.Chdir("/")
		require.FileExists(t, absolute)
	}
	require.Empty(t, Absolute(""))
}
