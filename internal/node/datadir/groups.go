package datadir

import (
	"errors"
	"fmt"
	"os"
	"slices"
	"strconv"
	"sync"

	"github.com/oarlock/oarlock/internal/system/osfile"
	"github.com/oarlock/oarlock/raft"
)

// A repair must know the groups of a store whose log cannot be opened, so they are recorded outside the log. Each has a
// file of its own, so that recording one group does not rewrite the others.

// HasSeveralGroups reports whether the store has had a group other than the default group.
func (d Dir) HasSeveralGroups() (bool, error) { return exists(d.Path(GroupsName)) }

// groupsMu prevents groups that are opened concurrently from writing the marker file GroupsName at the same time.
var groupsMu sync.Mutex

// RecordGroups durably records that the store contains the given groups. It ignores the default group.
func (d Dir) RecordGroups(groups ...raft.GroupID) error {
	groupsMu.Lock()
	defer groupsMu.Unlock()
	marked, err := d.HasSeveralGroups()
	if err != nil {
		return err
	}
	hosted, added := Dir(d.Path(HostedName)), false
	for _, group := range groups {
		if group == raft.DefaultGroup {
			continue
		}
		path := hosted.Path(strconv.FormatUint(uint64(group), 10))
		if recorded, err := exists(path); err != nil {
			return err
		} else if recorded && marked { // Without the marker, repeat the work of an interrupted call.
			continue
		}
		if err := hosted.Create(); err != nil {
			return err
		}
		if err := os.WriteFile(path, nil, 0o600); err != nil {
			return err
		}
		added = true
	}
	if !added {
		return nil
	}
	if err := hosted.Sync(); err != nil {
		return err
	}
	if marked {
		return d.Sync()
	}
	return d.write(GroupsName, "") // The marker is empty, so that it needs no space on a full disk.
}

// HasGroup reports whether the group was passed to RecordGroups.
func (d Dir) HasGroup(group raft.GroupID) (bool, error) {
	return exists(Dir(d.Path(HostedName)).Path(strconv.FormatUint(uint64(group), 10)))
}

// ForgetGroup undoes RecordGroups for a group whose replica was erased.
func (d Dir) ForgetGroup(group raft.GroupID) error {
	groupsMu.Lock()
	defer groupsMu.Unlock()
	return osfile.IgnoreMissing(os.Remove(Dir(d.Path(HostedName)).Path(strconv.FormatUint(uint64(group), 10))))
}

// RecordedGroups returns the groups that were passed to RecordGroups, in ascending order.
func (d Dir) RecordedGroups() (groups []raft.GroupID, err error) {
	entries, err := os.ReadDir(d.Path(HostedName))
	for _, entry := range entries {
		id, err := strconv.ParseUint(entry.Name(), 10, 64)
		if err != nil || id == 0 {
			return nil, fmt.Errorf("%s contains %q, which is not the id of a group: remove that file", d.Path(HostedName), entry.Name())
		}
		groups = append(groups, raft.GroupID(id))
	}
	slices.Sort(groups)
	return groups, osfile.IgnoreMissing(err)
}

// SetMissedGroups durably replaces the list of the groups that a join has left out.
func (d Dir) SetMissedGroups(groups []raft.GroupID) error {
	if len(groups) == 0 {
		return d.remove(MissedName)
	}
	return d.writeJSON(MissedName, groups)
}

// MissedGroups returns the list that SetMissedGroups has saved.
func (d Dir) MissedGroups() (groups []raft.GroupID, err error) {
	_, err = d.readJSON(MissedName, &groups)
	return groups, err
}

// forgetGroups undoes RecordGroups and SetMissedGroups.
func (d Dir) forgetGroups() error {
	if err := errors.Join(os.RemoveAll(d.Path(HostedName)), d.remove(MissedName)); err != nil {
		return err
	}
	return d.remove(GroupsName)
}
