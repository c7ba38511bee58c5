package node

import (
	"errors"
	"fmt"

	"github.com/oarlock/oarlock/internal/contradiction"
	"github.com/oarlock/oarlock/internal/lineage"
	"github.com/oarlock/oarlock/internal/wire"
	"github.com/oarlock/oarlock/persistentlog"
	"github.com/oarlock/oarlock/raft"
)

// KeepLog lets a stopped server vote and serve with its log again, even if that log has contradicted a leader's
// (design/members.md#histories) or is an old copy (design/consensus.md#old-copies). It returns the groups that have recorded one of
// those findings. It fails if there is none, so that it cannot stay in a script and accept a copy that nobody has noticed yet.
func KeepLog(s *Spec) (kept []raft.GroupID, err error) {
	log, err := s.openLog(discardLogger)
	if err != nil {
		return nil, err
	}
	defer func() { err = errors.Join(err, log.Close()) }()
	identity, err := log.Identity()
	if err != nil {
		return nil, err
	}
	groups, err := log.Groups()
	if err != nil {
		return nil, err
	}
	files, err := persistentlog.OpenFiles(s.Self.Dir.Snapshots(), persistentlog.FilesOptions{})
	if err != nil {
		return nil, err
	}
	defer func() { err = errors.Join(err, files.Close()) }()
	groups = withDefaultGroup(groups)
	accepted := make([]lineage.Record, len(groups))
	for i, group := range groups {
		var isOld bool
		if accepted[i], isOld, err = acceptedLineage(log, files, group, identity.Store); err != nil {
			return nil, err
		}
		switch err := contradiction.Check(files, group, identity.Store); {
		case errors.Is(err, contradiction.ErrFound), err == nil && isOld:
			kept = append(kept, group)
		case err != nil:
			return nil, err
		}
	}
	if len(kept) == 0 {
		return nil, fmt.Errorf("%s has no record of a contradiction or of being an old copy, so nothing was changed", s.Self.Dir)
	}
	for i, group := range groups { // The server may not have recorded the finding in each group yet.
		if err := lineage.Write(files, group, accepted[i]); err != nil {
			return nil, err
		}
		if err := files.DeleteRecord(group, contradiction.RecordName); err != nil {
			return nil, err
		}
	}
	return kept, nil
}

// acceptedLineage returns the record that accepts a store in a group, and whether a peer has taken it for an old copy there.
func acceptedLineage(
	log persistentlog.PersistentLog, records persistentlog.Records, group raft.GroupID, store raft.StoreID,
) (accepted lineage.Record, isOld bool, err error) {
	stored, err := log.Load(group)
	if err != nil {
		return accepted, false, err
	}
	accepted.Owner = lineage.Owner{Store: store, History: wire.HistoryOf(stored.Birth)}
	known, err := lineage.Read(records, group, accepted.Owner)
	if isDamaged := errors.Is(err, persistentlog.ErrDamaged) || errors.Is(err, wire.ErrMalformed); err != nil && !isDamaged {
		return accepted, false, err
	}
	for i := range known.Marks {
		if m := &known.Marks[i]; m.Store == store {
			isOld, m.Old = m.Old, false
		}
	}
	known.Accepted = true
	accepted.Lineage = lineage.Encode(known)
	return accepted, isOld, nil
}
