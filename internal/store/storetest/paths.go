package storetest

import (
	"os"
	"path/filepath"
)

// AlternativePaths returns alternative paths to dir: a relative path, a path with redundant elements, and paths through
// symbolic links to dir and to its parent. The symbolic links are created in links, which must be an empty directory.
func AlternativePaths(dir, links string) ([]string, error) {
	here, err := os.Getwd()
	if err != nil {
		return nil, err
	}
	relative, err := filepath.Rel(here, dir)
	if err != nil {
		return nil, err
	}
	direct, above := filepath.Join(links, "direct"), filepath.Join(links, "above")
	if err := os.Symlink(dir, direct); err != nil {
		return nil, err
	}
	if err := os.Symlink(filepath.Dir(dir), above); err != nil {
		return nil, err
	}
	through := dir + string(filepath.Separator) + ".." + string(filepath.Separator) + filepath.Base(dir)
	return []string{relative, through, direct, filepath.Join(above, filepath.Base(dir))}, nil
}
