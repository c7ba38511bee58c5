//go:build unix

package workdir

import (
	"fmt"
	"os"
	"path/filepath"
	"testing"

	"github.com/stretchr/testify/require"
	"pgregory.net/rapid"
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

// plant creates a working directory, and files around it that hold the given text.
func plant(t require.TestingT, work, text string) {
	for _, dir := range []string{filepath.Join(work, "data"), filepath.Join(work, "..", "beside")} {
		require.NoError(t, os.MkdirAll(dir, 0o700))
		if _, err := os.Stat(filepath.Join(dir, "file")); err != nil {
			require.NoError(t, os.WriteFile(filepath.Join(dir, "file"), []byte(text), 0o600))
		}
	}
}

func textOf(path string) string {
	text, _ := os.ReadFile(path)
	return string(text)
}

func TestPinnedPathFindsItsFileWheneverTheAbsoluteOrTheRelativeNameDoes(t *testing.T) {
	t.Chdir(t.TempDir())
	rapid.Check(t, func(r *rapid.T) {
		root := t.TempDir()
		work, other := filepath.Join(root, "site", "work"), filepath.Join(root, "other", "work")
		plant(r, work, "own")
		plant(r, other, "foreign")
		require.NoError(r, os.Chdir(work))
		name := rapid.SampledFrom([]string{"data", "./data/", "../beside", "./../beside/"}).Draw(r, "name")
		path := filepath.Join(Pin(name), "file")
		for step := range 3 {
			dir := rapid.SampledFrom([]string{work, filepath.Dir(work), other}).Draw(r, "dir")
			switch rapid.SampledFrom([]string{"chdir", "rename", "plant"}).Draw(r, "action") {
			case "chdir":
				_ = os.Chdir(dir) // The directory may be gone.
			case "rename":
				_ = os.Rename(dir, fmt.Sprint(rapid.SampledFrom([]string{dir, other}).Draw(r, "beside"), step))
			case "plant":
				plant(r, work, "foreign")
			}
			if textOf(path) == "own" || textOf(filepath.Join(name, "file")) == "own" {
				require.Equal(r, "own", textOf(Locate(path)))
			} else {
				require.Equal(r, path, Locate(path))
			}
		}
	})
}

func TestAccessFollowsARenameButANewAbsoluteNameDoesNot(t *testing.T) {
	work := filepath.Join(t.TempDir(), "work")
	plant(t, work, "own")
	t.Chdir(work)
	path := Pin("data/file")
	text, err := Use(path, func(located string) ([]byte, error) {
		if located == path {
			require.NoError(t, os.Rename(work, work+".old"))
		}
		return os.ReadFile(located)
	})
	require.NoError(t, err)
	require.Equal(t, "own", string(text))
	plant(t, work, "new")
	require.Equal(t, "new", textOf(Locate(Pin(path))))
}
