package storedir

import (
	"fmt"

	"github.com/oarlock/oarlock/internal/wire"
	"github.com/oarlock/oarlock/persistentlog"
	"github.com/oarlock/oarlock/raft"
)

// DamagedAdvice is the recovery advice appended to every error about damaged data.
const DamagedAdvice = " (keep the directory for inspection, format a new store in a different directory, and replace " +
	"the member's store with the new one)"

// Damaged returns an error that matches ErrDamaged. The message includes the group and index (if nonzero), the location
// of the damage, and recovery advice.
func Damaged(place string, group raft.GroupID, index raft.Index, format string, args ...any) error {
	where := place
	if group != 0 {
		where = fmt.Sprintf("group %d in %s", group, place)
		if index != 0 {
			where = fmt.Sprintf("group %d index %d in %s", group, index, place)
		}
	}
	return fmt.Errorf("%w: %s: %w%s", persistentlog.ErrDamaged, where, fmt.Errorf(format, args...), DamagedAdvice)
}

// CheckReadable rejects bootstrap records and snapshot pointers that Load would fail to decode because of an invalid
// value, such as a negative size or an overlong address. Both kinds of record are rarely saved, so the cost of a test
// decode is negligible.
func CheckReadable(updates []persistentlog.Update) (err error) {
	for _, u := range updates {
		if u.Birth != nil {
			_, err = wire.DecodeBootstrap(wire.AppendBootstrap(nil, *u.Birth))
		}
		if u.Snapshot != nil && err == nil {
			_, err = wire.DecodeSnapshotMeta(wire.AppendSnapshotMeta(nil, *u.Snapshot))
		}
		if err != nil {
			return fmt.Errorf("%w: group %d: %w", persistentlog.ErrBadUpdate, u.Group, err)
		}
	}
	return nil
}

// CheckRange validates the range [from, to) passed to Blocks against a log that contains the entries [first, next).
func (k Kind) CheckRange(group raft.GroupID, first, next, from, to raft.Index) error {
	switch {
	case from < first:
		return fmt.Errorf("%w: the log of group %d begins at %d, but index %d was requested", persistentlog.ErrCompacted, group, first, from)
	case from >= next:
		return fmt.Errorf("%w: the log of group %d ends before %d, but index %d was requested", persistentlog.ErrUnavailable, group, next, from)
	case from >= to:
		return fmt.Errorf("%w: group %d: the requested range from %d up to %d is empty", persistentlog.ErrUnavailable, group, from, to)
	}
	return nil
}
