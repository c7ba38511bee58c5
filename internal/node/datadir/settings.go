package datadir

import (
	"os"
	"strconv"
	"strings"
)

const (
	// NeedsSettingsName is the marker of a server that must not start without a settings file.
	NeedsSettingsName = "needs-settings"
	// editedPrefix and a number name a generated configuration file that somebody has edited.
	editedPrefix = ClusterFileName + ".edited-"
)

// MarkNeedsSettings records that the server has started with a settings file.
func (d Dir) MarkNeedsSettings() error {
	return d.writeIfChanged(NeedsSettingsName, "This server has started with a settings file, and refuses to start without one.\n")
}

// NeedsSettings reports whether MarkNeedsSettings was called for the directory.
func (d Dir) NeedsSettings() (bool, error) { return exists(d.Path(NeedsSettingsName)) }

// KeepClusterFile moves the configuration file to an unused name. Unlike a copy, that also works if an editor has left the
// file to another user.
func (d Dir) KeepClusterFile() error {
	for number := 1; ; number++ {
		path := d.Path(editedPrefix + strconv.Itoa(number))
		if taken, err := exists(path); err != nil {
			return err
		} else if !taken {
			return os.Rename(d.ClusterFile(), path)
		}
	}
}

// KeptClusterFiles returns the paths of the files that KeepClusterFile has moved.
func (d Dir) KeptClusterFiles() (paths []string, err error) {
	entries, err := os.ReadDir(string(d))
	for _, entry := range entries {
		if strings.HasPrefix(entry.Name(), editedPrefix) {
			paths = append(paths, d.Path(entry.Name()))
		}
	}
	return paths, err
}
