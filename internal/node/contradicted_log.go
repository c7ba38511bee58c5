package node

import (
	"errors"
	"fmt"

	"github.com/oarlock/oarlock/internal/contradiction"
	"github.com/oarlock/oarlock/persistentlog"
	"github.com/oarlock/oarlock/raft"
)

// KeepLog deletes a stopped server's records of contradictions, so that it votes and serves with its log again. It returns
// the groups that had one, and fails if there is none (design/members.md#histories).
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
	for _, group := range withDefaultGroup(groups) {
		err := contradiction.Check(files, group, identity.Store)
		if errors.Is(err, contradiction.ErrFound) {
			kept, err = append(kept, group), files.DeleteRecord(group, contradiction.RecordName)
		}
		if err != nil {
			return nil, err
		}
	}
	if len(kept) == 0 {
		return nil, fmt.Errorf("%s has no record of a contradiction, so nothing was changed", s.Self.Dir)
	}
	return kept, nil
}
