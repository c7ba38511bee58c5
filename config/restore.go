package config

import (
	"crypto/rand"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"log/slog"
	"os"
	"path/filepath"
	"runtime"
	"time"

	"github.com/oarlock/oarlock/backup"
	"github.com/oarlock/oarlock/persistentlog"
	"github.com/oarlock/oarlock/raft"
	"github.com/oarlock/oarlock/server"
	"github.com/oarlock/oarlock/statemachine"
)

// Files in the data directory of a restored server.
const (
	restoringName = "restoring" // the restore has not finished: nothing here is of use
	restoredName  = "restored"  // until the first start, which compares the application
)

// restoredFrom is the content of both.
type restoredFrom struct {
	Application string `json:"application"`
	Version     string `json:"version"`
	Entries     bool   `json:"entries"` // log entries are to be executed
}

// RestoreOptions configures Restore.
type RestoreOptions struct {
	// Until is the index of the last log entry to restore; 0 restores everything. Restoring an earlier state requires a
	// backup with history, that is, one that includes the log.
	Until raft.Index
	// UntilTime excludes log entries committed after this time. It is accurate to within ten seconds.
	UntilTime time.Time
	// File, if set, is the path to which Restore writes the configuration before the restore completes. The path must
	// be in the data directory.
	File string
}

// Restore creates a member's data directory from a backup. The member becomes the first server of the new cluster that
// this configuration describes. All other servers must join that cluster (see FormatJoining), even if the configuration
// lists them as initial members. The new cluster id must differ from the one in the backup, because servers of the old
// cluster may still be running.
//
// Restore returns the backup's Info, with Last set to the last entry restored. On error, the directory is unchanged. If
// a restore is interrupted, the server does not start until you repeat the restore.
func (c *Config) Restore(id raft.ServerID, from io.Reader, o RestoreOptions) (info backup.Info, err error) {
	m, err := c.Member(id)
	if err != nil {
		return info, err
	}
	r, err := backup.NewReader(from)
	if err != nil {
		return info, err
	}
	if !o.UntilTime.IsZero() {
		if o.Until, err = r.Info().IndexAt(o.UntilTime); err != nil {
			return info, err
		}
	}
	if err := c.mayRestore(m, r.Info()); err != nil {
		return info, err
	}
	if err = c.beginRestore(m, r.Info()); err == nil {
		err = c.restore(m, r, o)
	}
	if err == nil && o.File != "" {
		err = errors.Join(ignoreMissing(os.Remove(o.File)), c.Write(o.File))
	}
	if err != nil {
		return info, errors.Join(err, c.undoRestore(m))
	}
	if info = r.Info(); o.Until != 0 {
		info.Last = o.Until
	}
	return info, c.endRestore(m, info)
}

// RestoreFile is like Restore but reads the backup from a file. Errors include the file's path.
func (c *Config) RestoreFile(id raft.ServerID, path string, o RestoreOptions) (info backup.Info, err error) {
	err = backup.WithFile(path, func(from io.Reader) error {
		info, err = c.Restore(id, from, o)
		return err
	})
	return info, err
}

// newClusterID proposes an id.
func newClusterID() (id raft.ClusterID) {
	_, _ = rand.Read(id[:]) // never fails, as its documentation says
	return id
}

// mayRestore refuses before anything is changed.
func (c *Config) mayRestore(m Member, info backup.Info) error {
	if c.Log.Kind == LogMemory {
		return c.wrong("log.kind", "cannot restore into an in-memory log: choose %q or %q", LogPebble, LogSegments)
	}
	if info.Cluster == c.Cluster {
		return c.wrong("cluster", "%s is the id of the cluster that was backed up, whose servers may still be "+
			"running: a restored cluster needs a new id, for instance %s", c.Cluster, newClusterID())
	}
	if info.Snapshot.Group != raft.DefaultGroup {
		return fmt.Errorf("config: the backup contains group %d, but this package can restore only group %d: "+
			"restore the backup with server.Restore",
			info.Snapshot.Group, raft.DefaultGroup)
	}
	if begun, err := exists(filepath.Join(c.DataDir(m), restoringName)); err != nil || begun {
		return err
	}
	if there, err := c.formatted(m); err != nil || there {
		return errors.Join(err, fmt.Errorf("config: server %d: %w: %s: restore into an empty directory",
			m.ID, persistentlog.ErrFormatted, c.DataDir(m)))
	}
	for _, other := range c.Members {
		if found, there, err := storeIn(c.DataDir(other)); err == nil && there && found.cluster == c.Cluster {
			return fmt.Errorf("config: cluster %s already exists: %s holds the store of server %d; restore only one "+
				"server, and let the others join it", c.Cluster, c.DataDir(other), found.server)
		}
	}
	if err := c.mayFound(m); err != nil {
		return err
	}
	if err := c.refuseHidden(m); err != nil {
		return err
	}
	return c.refuseLeftovers(m)
}

// refuseLeftovers refuses directories with files, because clearRestore would remove them. They may be what is left of a
// store that has lost its identity file.
func (c *Config) refuseLeftovers(m Member) error {
	for _, name := range []string{logName, snapshotsName} {
		dir := filepath.Join(c.DataDir(m), name)
		entries, err := os.ReadDir(dir)
		if err != nil && !errors.Is(err, fs.ErrNotExist) {
			return fmt.Errorf("config: %w", err)
		}
		for _, entry := range entries {
			if entry.Name() != "LOCK" && entry.Name() != lostFound {
				return fmt.Errorf("config: %s is not empty (it contains %s): move its contents away, or restore "+
					"into a different directory",
					dir, entry.Name())
			}
		}
	}
	return nil
}

// lostFound is a directory that file systems have at their root.
const lostFound = "lost+found"

// beginRestore marks the directory, and removes what an interrupted restore has left in it.
func (c *Config) beginRestore(m Member, info backup.Info) error {
	dir := c.DataDir(m)
	if err := os.MkdirAll(dir, 0o700); err != nil {
		return fmt.Errorf("config: %w", err)
	}
	text, err := json.Marshal(restoredFrom{
		Application: info.Application, Version: info.Version, Entries: info.Last > info.Snapshot.Index,
	})
	if err != nil {
		return fmt.Errorf("config: %w", err)
	}
	if err := writeDurably(filepath.Join(dir, restoringName), string(text)+"\n"); err != nil {
		return err
	}
	if err := c.clearRestore(m); err != nil {
		return err
	}
	// A store without its data must not begin an empty cluster, whatever version opens it.
	return writeDurably(filepath.Join(dir, joinedName), joinedText)
}

// clearRestore removes the content of the log and the snapshots. The directories stay, because they may be mount
// points.
func (c *Config) clearRestore(m Member) error {
	for _, name := range []string{logName, snapshotsName} {
		dir := filepath.Join(c.DataDir(m), name)
		entries, err := os.ReadDir(dir)
		if errors.Is(err, fs.ErrNotExist) {
			continue
		}
		if err != nil {
			return fmt.Errorf("config: %w", err)
		}
		for _, entry := range entries {
			if entry.Name() == lostFound {
				continue
			}
			if err := os.RemoveAll(filepath.Join(dir, entry.Name())); err != nil {
				return fmt.Errorf("config: %w", err)
			}
		}
		if err := syncDir(dir); err != nil {
			return err
		}
	}
	return nil
}

// undoRestore removes the marks only after the store, and the mark of the restore last: half a store without them could
// begin an empty cluster.
func (c *Config) undoRestore(m Member) error {
	if err := c.clearRestore(m); err != nil {
		return fmt.Errorf("%s holds an unfinished restore: repeat the restore: %w", c.DataDir(m), err)
	}
	for _, name := range []string{joinedName, restoringName} {
		if err := ignoreMissing(os.Remove(filepath.Join(c.DataDir(m), name))); err != nil {
			return fmt.Errorf("config: %w", err)
		}
	}
	return nil
}

func (c *Config) restore(m Member, from *backup.Reader, o RestoreOptions) (err error) {
	if err := c.format(m); err != nil {
		return err
	}
	log, err := c.openLog(m, c.Log.Kind, slog.New(slog.DiscardHandler))
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, log.Close()) }()
	files, err := persistentlog.OpenFiles(filepath.Join(c.DataDir(m), snapshotsName), persistentlog.FilesOptions{})
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, files.Close()) }()
	return server.Restore(log, files, m.Address, from, o.Until)
}

// endRestore lets the server start.
func (c *Config) endRestore(m Member, info backup.Info) error {
	dir := c.DataDir(m)
	// Times of another log would lead to wrong entries.
	if err := ignoreMissing(os.Remove(filepath.Join(dir, momentsName))); err != nil {
		return fmt.Errorf("config: %w", err)
	}
	if err := c.rememberCluster(m, info); err != nil {
		return err
	}
	if info.Application == "" {
		return removeDurably(filepath.Join(dir, restoringName))
	}
	if err := os.Rename(filepath.Join(dir, restoringName), filepath.Join(dir, restoredName)); err != nil {
		return fmt.Errorf("config: %w", err)
	}
	return syncDir(dir)
}

// checkRestored refuses to start a server whose restore was interrupted, and one that was restored from another
// application's backup.
func (c *Config) checkRestored(m Member, machine statemachine.StateMachine) error {
	dir := c.DataDir(m)
	if begun, err := exists(filepath.Join(dir, restoringName)); err != nil {
		return err
	} else if begun {
		return c.wrong(memberKey(m.ID, "data"), "the restore of %s from a backup did not finish: repeat it", dir)
	}
	path := filepath.Join(dir, restoredName)
	text, err := os.ReadFile(path)
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	var from restoredFrom
	if err == nil {
		err = json.Unmarshal(text, &from)
	}
	if err != nil {
		return fmt.Errorf("config: %s: %w", path, err)
	}
	if m, ok := machine.(statemachine.Identified); ok {
		name, version := m.Application()
		switch {
		case name == "": // it names no application
		case name != from.Application:
			return fmt.Errorf("config: %s was restored from a backup of the application %q, but this application is "+
				"%q: start the application that made the backup",
				dir, from.Application, name)
		case version != from.Version && from.Entries:
			return fmt.Errorf("config: %s was restored from a backup of %s version %q; the backup has log entries, "+
				"and version %q may execute them differently: "+
				"start version %q first; you can upgrade afterwards", dir, name, from.Version, version, from.Version)
		}
	}
	return nil
}

// forgetRestored is called when the server has started with the right application.
func (c *Config) forgetRestored(m Member) error {
	return ignoreMissing(removeDurably(filepath.Join(c.DataDir(m), restoredName)))
}

func ignoreMissing(err error) error {
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	return err
}

func removeDurably(path string) error {
	if err := os.Remove(path); err != nil {
		return fmt.Errorf("config: %w", err)
	}
	return syncDir(filepath.Dir(path))
}

func syncDir(path string) error {
	if runtime.GOOS == "windows" { // which has no such call, and logs names by itself
		return nil
	}
	dir, err := os.Open(path)
	if err != nil {
		return fmt.Errorf("config: %w", err)
	}
	if err := errors.Join(dir.Sync(), dir.Close()); err != nil {
		return fmt.Errorf("config: %s: %w", path, err)
	}
	return nil
}
