// Package workdir makes paths independent of the working directory, which the host program may change at any time
// (design/bindings.md#working-directory).
package workdir

import (
	"os"
	"path/filepath"
	"runtime"
	"syscall"
)

// Constant declares that the process never changes its working directory, so that paths stay as the user wrote them.
// Only the oarlock command sets it, before it starts.
var Constant bool

// Dir is a working directory without symbolic links. If it is empty, paths stay relative.
type Dir string

// Current returns the working directory. It is empty if the process cannot reach the directory by an absolute path, for
// example because it may not search a parent.
func Current() Dir {
	if Constant {
		return ""
	}
	dir, err := syscall.Getwd() // os.Getwd may return $PWD, in which ".." would undo a symbolic link.
	if err == nil {
		_, err = os.Stat(dir)
	}
	if err != nil {
		return ""
	}
	return Dir(dir)
}

// Resolve returns the path of the file that name means in d. An empty or absolute name stays as it is.
func (d Dir) Resolve(name string) string {
	switch {
	case d == "" || name == "" || filepath.IsAbs(name):
		return name
	case runtime.GOOS == "windows" && (filepath.VolumeName(name) != "" || os.IsPathSeparator(name[0])):
		if absolute, err := filepath.Abs(name); err == nil { // Only the system can resolve C:data and \data.
			return absolute
		}
		return name
	case filepath.Clean(name) != name: // Cleaning link/../file would select another file.
		return string(d) + string(filepath.Separator) + name
	}
	return filepath.Join(string(d), name)
}

// Absolute resolves name in the current working directory.
func Absolute(name string) string {
	if filepath.IsAbs(name) {
		return name
	}
	return Current().Resolve(name)
}
