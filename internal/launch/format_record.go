package launch

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"github.com/oarlock/oarlock/config"
	"github.com/oarlock/oarlock/internal/node"
	"github.com/oarlock/oarlock/internal/node/datadir"
	"github.com/oarlock/oarlock/internal/system/osfile"
	"github.com/oarlock/oarlock/raft"
)

// FormatRecord is the line which shows that a member's directory was formatted for a new cluster. It is kept outside that
// directory, so that it remains if the disk is not mounted (design/members.md#the-permission-to-bootstrap).
type FormatRecord struct {
	dir     datadir.Dir
	cluster raft.ClusterID
	server  raft.ServerID
	// files are the places for the line, best first: beside the configuration file, and in the user's state directory.
	files []string
}

func (r FormatRecord) line() string {
	return fmt.Sprintf("cluster %s server %d in %q", r.cluster, r.server, r.dir)
}

// FormatRecordOf returns the record of a member. It has no files if the member has no lasting store, or runs in a pod.
func FormatRecordOf(c *config.Config, m config.Member) (r FormatRecord) {
	dir, err := filepath.Abs(c.DataDir(m))
	if err != nil { // Formatting reports that the working directory is gone.
		return r
	}
	if c.Log.Kind == config.LogMemory || c.Pod != (config.Pod{}) {
		return r
	}
	r.dir, r.cluster, r.server = datadir.Dir(dir), c.Cluster, m.ID
	if file, err := filepath.EvalSymlinks(c.Path()); err == nil && modeOf(file).IsRegular() {
		r.files = append(r.files, file+".formatted")
	}
	if state := stateDir(); state != "" {
		r.files = append(r.files, filepath.Join(state, "oarlock", "formatted"))
	}
	return r
}

func modeOf(path string) fs.FileMode {
	info, err := os.Stat(path)
	if err != nil {
		return fs.ModeIrregular
	}
	return info.Mode()
}

// stateDir follows the XDG Base Directory Specification. It returns "" for a user without a home directory.
func stateDir() string {
	if dir := os.Getenv("XDG_STATE_HOME"); filepath.IsAbs(dir) {
		return dir
	}
	if home, err := os.UserHomeDir(); err == nil && modeOf(home).IsDir() {
		return filepath.Join(home, ".local", "state")
	}
	return ""
}

// Find returns the file that has the record, or "". A file that this user cannot read proves nothing.
func (r FormatRecord) Find() string {
	for _, file := range r.files {
		if !modeOf(file).IsRegular() { // Reading a pipe would block.
			continue
		}
		if text, err := os.ReadFile(file); err == nil && slices.Contains(strings.Split(string(text), "\n"), r.line()) {
			return file
		}
	}
	return ""
}

// Save adds the record to the first file that takes it, if the directory has the member's store. Call it also if that store
// was already there: its script or program evidently repeats the first step. as runs each attempt, and may change the user.
func (r FormatRecord) Save(as func(file string, write func() error) error) (err error) {
	store, _ := r.dir.Store() // An unreadable store proves nothing.
	if hasStore := store.Exists && store.Cluster == r.cluster && store.Server == r.server; !hasStore || r.Find() != "" {
		return nil
	}
	for _, file := range r.files {
		failure := as(file, func() error { return appendLine(file, r.line()) })
		if failure == nil {
			return nil
		}
		err = errors.Join(err, failure)
	}
	return err
}

func appendLine(path, line string) error {
	if err := os.MkdirAll(filepath.Dir(path), 0o700); err != nil {
		return err
	}
	return osfile.Append(path, line+"\n") // The next attempt may come from another user.
}

// formatRecord returns the record for Create and Restore. A cluster on loopback has none: as with Run, a developer begins
// again by deleting its directories.
func (o Options) formatRecord(c *config.Config) (FormatRecord, error) {
	m, err := c.Member(o.ID)
	if err != nil {
		return FormatRecord{}, err
	}
	spec, err := o.spec(c)
	if err != nil || spec.OnlyOnLoopback() {
		return FormatRecord{}, err
	}
	return FormatRecordOf(c, m), nil
}

// formatOnce calls format, unless an earlier call has created a store in the member's directory, which is now missing.
func (o Options) formatOnce(c *config.Config, format func() error) error {
	record, err := o.formatRecord(c)
	if err != nil {
		return err
	}
	hadStore, err := o.dir().HasStore()
	if err != nil {
		return err
	}
	if file := record.Find(); file != "" && !hadStore {
		return fmt.Errorf("oarlock: %w: server %d had a store in %s; mount its disk, or, if the disk is lost, call Join with "+
			"Options.ReplaceDisk; to begin again, choose another name for the cluster, or delete this server's line in %s",
			node.ErrClusterExists, o.ID, o.Dir, file)
	}
	err = format()
	unrecorded := record.Save(func(_ string, write func() error) error { return write() })
	if unrecorded != nil && o.Node.Logger != nil {
		o.Node.Logger.Warn("cannot record that the store was created, so another such call without the disk would not be refused", "error", unrecorded)
	}
	return err
}
