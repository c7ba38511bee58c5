package datadir

import (
	"os"
	"strconv"
	"strings"

	"github.com/oarlock/oarlock/internal/system/osfile"
	"github.com/oarlock/oarlock/internal/text/smallfile"
)

const (
	// NeedsSettingsName is the marker of a server that must not start without a settings file.
	NeedsSettingsName = "needs-settings"
	// RevokedName is the operator's file of revoked tokens.
	RevokedName = "revoked"
	// BackupSettingName records the backup that the options named at the store's last start from a list.
	BackupSettingName = "start-backup"
	// ArchivedName lists the directories in which the server has archived.
	ArchivedName = "archived-to"
	// editedPrefix and a number name a generated configuration file that somebody has edited.
	editedPrefix = ClusterFileName + ".edited-"
)

// MarkNeedsSettings records that the server has started with a settings file.
func (d Dir) MarkNeedsSettings() error {
	return d.writeIfChanged(NeedsSettingsName, "This server has started with a settings file, and refuses to start without one.\n")
}

// NeedsSettings reports whether MarkNeedsSettings was called for the directory.
func (d Dir) NeedsSettings() (bool, error) { return exists(d.Path(NeedsSettingsName)) }

// SaveBackupSetting records the backup that the options name, or "" for none. It writes only if that has changed.
func (d Dir) SaveBackupSetting(setting string) error {
	return d.writeIfChanged(BackupSettingName, setting)
}

// BackupSetting returns the value passed to SaveBackupSetting. Releases up to 0.10.0 have saved none.
func (d Dir) BackupSetting() (setting string, known bool, err error) {
	text, err := smallfile.Read(d.Path(BackupSettingName), markerBytesMax)
	return string(text), err == nil, osfile.IgnoreMissing(err)
}

// ForgetBackupSetting undoes SaveBackupSetting. Without such a record, it changes nothing, and the directory need not exist.
func (d Dir) ForgetBackupSetting() error {
	if found, err := exists(d.Path(BackupSettingName)); err != nil || !found {
		return err
	}
	return d.remove(BackupSettingName)
}

// SaveArchives durably replaces the list of directories in which the server has archived.
func (d Dir) SaveArchives(paths []string) error { return d.writeJSON(ArchivedName, paths) }

// Archives returns the value passed to SaveArchives, or nil.
func (d Dir) Archives() (paths []string, err error) {
	if _, err := d.readJSON(ArchivedName, &paths); err != nil {
		return nil, err
	}
	return paths, nil
}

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
