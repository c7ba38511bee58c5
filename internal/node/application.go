package node

import (
	"errors"

	"github.com/oarlock/oarlock/internal/appname"
	"github.com/oarlock/oarlock/internal/node/datadir"
	"github.com/oarlock/oarlock/persistentlog"
	"github.com/oarlock/oarlock/raft"
	"github.com/oarlock/oarlock/statemachine"
)

// RecordedApplication returns the application that a group in a data directory belongs to, or nil if that is not
// recorded or the record is damaged. It changes nothing.
func RecordedApplication(dir datadir.Dir, group raft.GroupID) (*appname.Record, error) {
	files, err := persistentlog.OpenFiles("", persistentlog.FilesOptions{FS: dir.ReadOnlySnapshots()})
	if err != nil {
		return nil, err
	}
	record, err := appname.Read(files, group)
	if errors.Is(err, persistentlog.ErrDamaged) {
		err = nil
	}
	return record, errors.Join(err, files.Close())
}

// checkApplication fails if the store belongs to a different application. It runs before the store is opened. The server
// checks again, but by then the log may have been recovered or repaired.
func (s *Spec) checkApplication(machine statemachine.StateMachine) error {
	group := s.Server.Group.ID
	if s.Log.Kind == LogMemory || machine == nil || group == 0 {
		return nil
	}
	record, err := RecordedApplication(s.Self.Dir, group)
	if err != nil {
		return nil //nolint:nilerr // Opening the store reports the same error, with the full path and with advice.
	}
	if err := appname.Of(machine).Check(record); err != nil {
		return s.invalidDir("%s: %v", s.Self.Dir, err)
	}
	return nil
}

// keepApplication copies the application's records from a damaged store to its replacement, so that the empty store
// does not accept a wrong program. If a record cannot be read, the new store learns the name from the leader.
func (s *Spec) keepApplication() (err error) {
	groups, err := s.Self.Dir.RecordedGroups()
	if err != nil {
		return err
	}
	damaged, err := persistentlog.OpenFiles("", persistentlog.FilesOptions{FS: s.Self.Dir.Damaged().ReadOnlySnapshots()})
	if err != nil {
		return nil //nolint:nilerr // The disk is known to be damaged.
	}
	defer damaged.Close() //nolint:errcheck // The files were only read.
	files, err := persistentlog.OpenFiles(s.Self.Dir.Snapshots(), persistentlog.FilesOptions{})
	if err != nil {
		return err
	}
	for _, group := range withDefaultGroup(groups) {
		if record, _ := appname.Read(damaged, group); record != nil && err == nil {
			err = appname.Write(files, group, *record)
		}
	}
	return errors.Join(err, files.Close())
}
