//go:build unix

package datadir

import (
	"errors"
	"io/fs"
	"os"
	"path/filepath"
	"syscall"
	"testing"

	"github.com/stretchr/testify/require"
	"pgregory.net/rapid"

	"github.com/oarlock/oarlock/internal/slowtest"
)

const serviceUser = 54321

func userOf(t require.TestingT, path string) int {
	info, err := os.Lstat(path)
	require.NoError(t, err)
	return int(info.Sys().(*syscall.Stat_t).Uid)
}

// rootsTree returns a directory that every user can enter. The tests change the user of the process, so none is parallel.
func rootsTree(t *testing.T) string {
	if os.Geteuid() != 0 {
		t.Skip("it needs root")
	}
	dir := t.TempDir()
	require.NoError(t, os.Chmod(filepath.Dir(dir), 0o755))
	require.NoError(t, os.Chmod(dir, 0o755))
	if err := os.Chown(t.TempDir(), serviceUser, serviceUser); err != nil {
		t.Skip("it needs a second user:", err)
	}
	return dir
}

// writeLikeACommand creates and replaces files by their paths, and follows any link on the way.
func writeLikeACommand(d Dir) error {
	if err := os.MkdirAll(filepath.Join(d.Log(), "segments"), 0o700); err != nil {
		return err
	}
	for _, path := range []string{d.IdentityFile(), d.Path("joined.tmp"), d.Path("added later")} {
		if err := os.WriteFile(path, []byte("written"), 0o600); err != nil {
			return err
		}
	}
	return os.Rename(d.Path("joined.tmp"), d.Path(JoinedName))
}

func TestRootLeavesOnlyTheOwnersFilesAndChangesNothingElse(t *testing.T) {
	slowtest.Mark(t)
	tree := rootsTree(t)
	rapid.Check(t, func(t *rapid.T) {
		top, err := os.MkdirTemp(tree, "")
		require.NoError(t, err)
		defer os.RemoveAll(top)
		require.NoError(t, os.Chmod(top, rapid.SampledFrom([]fs.FileMode{0o755, 0o700}).Draw(t, "mode of the parent")))
		private, home := filepath.Join(top, "private"), filepath.Join(top, "home")
		secret := filepath.Join(private, "identity")
		require.NoError(t, os.Mkdir(private, 0o755))
		require.NoError(t, os.WriteFile(secret, []byte("root's"), 0o600))
		d := Dir(filepath.Join(home, "data", "1"))
		levels := []string{home, filepath.Dir(string(d)), string(d), d.Log()}
		depth := rapid.IntRange(1, len(levels)).Draw(t, "existing directories")
		for _, dir := range levels[:depth] {
			require.NoError(t, os.Mkdir(dir, 0o700))
			require.NoError(t, os.Chown(dir, serviceUser, serviceUser))
		}
		place, target := d.IdentityFile(), secret
		if depth < len(levels) {
			place, target = levels[depth], private
		}
		mistake := rapid.SampledFrom([]string{"none", "link", "left by root"}).Draw(t, "mistake")
		switch {
		case mistake == "link":
			require.NoError(t, os.Symlink(target, place))
			require.NoError(t, os.Lchown(place, serviceUser, serviceUser))
		case mistake == "left by root" && target == secret:
			require.NoError(t, os.WriteFile(place, nil, 0o600))
		}
		if rapid.Bool().Draw(t, "through root's link") {
			require.NoError(t, os.Symlink("home/data", filepath.Join(top, "link")))
			if depth > 1 || mistake == "link" {
				d = Dir(filepath.Join(top, "link", "1"))
			}
		}
		inputs := rapid.SampledFrom([][]string{nil, {secret}}).Draw(t, "inputs")

		err = d.Owner().Run(func() error {
			for _, input := range inputs {
				if _, err := os.ReadFile(input); err != nil {
					return err
				}
			}
			return writeLikeACommand(d)
		}, inputs...)

		require.Zero(t, os.Geteuid())
		entries, _ := os.ReadDir(private)
		content, _ := os.ReadFile(secret)
		require.Equal(t, []any{1, "root's", 0, 0}, []any{len(entries), string(content), userOf(t, secret), userOf(t, private)})
		if mistake == "link" {
			require.ErrorIs(t, err, fs.ErrPermission)
			return
		}
		require.NoError(t, err)
		require.NoError(t, filepath.WalkDir(home, func(path string, _ fs.DirEntry, err error) error {
			require.Equal(t, serviceUser, userOf(t, path), path)
			return err
		}))
	})
}

func TestRootKeepsItsOwnStoreAndItsOtherFiles(t *testing.T) {
	d := Dir(rootsTree(t))
	require.NoError(t, os.Chown(string(d), serviceUser, serviceUser))
	key := d.Path("root.key")
	require.NoError(t, os.WriteFile(key, nil, 0o600))
	replaced := d.Path(ClusterFileName)
	require.NoError(t, errors.Join(os.WriteFile(replaced, nil, 0o600), os.Chown(replaced, serviceUser, serviceUser)))
	require.NoError(t, d.Owner().Run(func() error { return errors.Join(writeLikeACommand(d), d.write(ClusterFileName, "")) }, key))
	require.Equal(t, serviceUser, userOf(t, replaced))
	require.NoError(t, os.Link(key, filepath.Join(d.Log(), "second name")))
	require.NoError(t, errors.Join(os.Mkdir(d.Path(ShardsName), 0o700), d.write(ProfileName, "")))
	require.NoError(t, d.Owner().Run(func() error { return nil }))
	require.Equal(t, []int{serviceUser, serviceUser}, []int{userOf(t, d.Path(ShardsName)), userOf(t, d.Path(ProfileName))})
	require.Zero(t, userOf(t, key))
	require.ErrorIs(t, d.Owner().RunAsRoot(func() error { return nil }), fs.ErrPermission)

	require.NoError(t, os.Chown(d.Log(), 0, 0))
	require.False(t, d.Owner().Other(), "the service runs as root")
}
