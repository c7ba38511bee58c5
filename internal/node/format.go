package node

import (
	"errors"
	"os"
	"path/filepath"

	"github.com/oarlock/oarlock/internal/node/datadir"
	"github.com/oarlock/oarlock/internal/text/shell"
	"github.com/oarlock/oarlock/persistentlog"
	"github.com/oarlock/oarlock/raft"
)

// Format creates the store of an initial member. It refuses if there are signs that the member already has data.
func Format(s *Spec) error {
	if err := CheckFormat(s); err != nil {
		return err
	}
	if formatted, err := s.Self.Dir.HasStore(); err == nil && !formatted && s.NameRefusal != nil { // FormatStore reports the other cases.
		return s.NameRefusal
	}
	return FormatStore(s, raft.StoreID{})
}

// FormatJoining creates a store that waits to be added to an existing cluster. An interrupted call can be repeated.
func FormatJoining(s *Spec) error {
	dir := s.Self.Dir
	if s.Log.Kind != LogMemory {
		if formatted, err := dir.HasStore(); err != nil {
			return err
		} else if formatted {
			return FormatStore(s, raft.StoreID{}) // Let FormatStore report the existing store. Do not mark that store as joined.
		}
	}
	if err := RefuseFormerState(s); err != nil {
		return err
	}
	if err := dir.Create(); err != nil {
		return err
	}
	if err := dir.MarkJoined(); err != nil {
		return err
	}
	return FormatStore(s, raft.StoreID{})
}

// FormatStore creates an empty store with the given id; zero selects a random id. It only checks that the log's
// directory is empty.
func FormatStore(s *Spec, store raft.StoreID) error {
	if s.Log.Kind == LogMemory {
		return nil
	}
	driver, err := s.Log.Driver(s.kindOfNewStore(), s.Self.Dir)
	if err != nil {
		return err
	}
	if formatted, err := s.Self.Dir.HasStore(); err != nil {
		return err
	} else if !formatted { // Only now is a former store surely gone. At an earlier start, its log may just not have been mounted.
		if err := s.Self.Dir.ForgetBackupSetting(); err != nil {
			return err
		}
	}
	return driver.Format(s.Self.Dir.Log(), persistentlog.Identity{Cluster: s.Cluster, Server: s.Self.ID, Store: store})
}

// RefuseFormerState returns an error if the database that the node opens has files, but there is no log. A server with a
// new log would either fail on that database, or overwrite it.
func RefuseFormerState(s *Spec) error {
	dir := s.Self.Dir
	if s.Log.Kind == LogMemory || !s.OpensState {
		return nil
	}
	if found, err := dir.HasFiles(datadir.StateName); err != nil || !found {
		return err
	}
	return s.noLog("%s holds the keys of a former store, but there is no log: %s", dir.State(), missingLogAdvice)
}

const missingLogAdvice = "check that the disk with the log is mounted (to start with a new store, move the directory away)"

// noLog returns the error for a directory without a store. If only the identity file is missing, the usual advice would lose
// the log's entries.
func (s *Spec) noLog(format string, args ...any) error {
	dir := s.Self.Dir
	files, filesErr := dir.HasFiles(datadir.LogName)
	if identity, err := dir.HasStore(); err == nil && filesErr == nil && files && !identity {
		return s.invalidDir("%s is missing, but the log has other files: keep the directory, and replace the disk as if it were "+
			"lost; if no other server has the data, run `oarlock recover %s`", dir.IdentityFile(), shell.Word(dir))
	}
	return s.invalidDir(format, args...)
}

// hasServed reports whether the snapshots or the shards show that the directory was part of a bootstrapped cluster. A
// server records its application's name only once there is a leader.
func (s *Spec) hasServed() (bool, error) {
	dir := s.Self.Dir
	snapshots, err := dir.HasSnapshots()
	shards, shardsErr := dir.HasShards()
	application, applicationErr := RecordedApplication(dir, raft.DefaultGroup)
	return snapshots || shards || application != nil, errors.Join(err, shardsErr, applicationErr)
}

// refuseUsedDirectory is a stricter CheckFormat for a member with a list. On loopback, nobody has asked it for a new
// cluster: it concludes that from an empty directory.
func (s *Spec) refuseUsedDirectory() error {
	if err := CheckFormat(s); err != nil {
		return err
	}
	if served, err := s.hasServed(); err != nil || !served {
		return err
	}
	return s.noLog("%s contains files of a former store but no log: %s", s.Self.Dir, missingLogAdvice)
}

// CheckFormat returns an error if a new store for an initial member would hide the member's data or complete an
// interrupted join. It accepts a directory that has a store, because formatting reports that case.
func CheckFormat(s *Spec) error {
	if s.Log.Kind == LogMemory {
		return nil
	}
	dir := s.Self.Dir
	if formatted, err := dir.HasStore(); err != nil || formatted {
		return err
	}
	if joined, err := dir.Joined(); err != nil {
		return err
	} else if joined {
		return s.invalidDir("`oarlock join` was interrupted in %s: run it again; or, to bootstrap a "+
			"new cluster with this server, remove the file %s from that directory first", dir, datadir.JoinedName)
	}
	if err := s.refuseMisplacedStore(); err != nil {
		return err
	}
	return s.refuseRemains()
}

// refuseRemains returns an error if a directory without a log has snapshots, or the database of a state machine.
func (s *Spec) refuseRemains() error {
	if found, err := s.Self.Dir.HasSnapshots(); err != nil {
		return err
	} else if found {
		return s.noLog("%s contains snapshots but no log: %s", s.Self.Dir, missingLogAdvice)
	}
	return RefuseFormerState(s)
}

// nearbyDirsMax limits how many entries of one directory refuseMisplacedStore examines.
const nearbyDirsMax = 1000

// refuseMisplacedStore returns an error if the member's store is close to the configured directory: in the usual
// place, or in a parent, sibling or child of that directory. The configured path is then probably wrong, and formatting
// a new store would hide the data.
func (s *Spec) refuseMisplacedStore() error {
	if joined, err := s.Self.Dir.Joined(); err != nil || joined {
		return err // A join was interrupted. The data will come from the other servers.
	}
	if s.UsualDir == "" {
		return nil // The path does not come from a configuration.
	}
	configured := string(s.Self.Dir)
	candidates := []string{string(s.UsualDir), filepath.Dir(configured)}
	for _, parent := range []string{filepath.Dir(configured), configured} {
		entries, _ := os.ReadDir(parent) // Best effort: the directory may be missing or unreadable.
		for _, entry := range entries[:min(len(entries), nearbyDirsMax)] {
			candidates = append(candidates, filepath.Join(parent, entry.Name()))
		}
	}
	for _, dir := range candidates {
		found, err := datadir.Dir(dir).Store()
		if err == nil && found.Exists && dir != configured && found.Cluster == s.Cluster && found.Server == s.Self.ID {
			return s.noLog("there is no store in %s, but %s holds the store of server %d: set data "+
				"to that directory (if that store is no longer needed, move it away first)", configured, dir, s.Self.ID)
		}
	}
	return nil
}
