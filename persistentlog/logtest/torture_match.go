package logtest

import (
	"errors"
	"fmt"

	"github.com/oarlock/oarlock/persistentlog"
	"github.com/oarlock/oarlock/raft"
)

// The functions in this file compare the log with the states that its groups may have after a crash.

// currentState returns a list of possible states that contains only the group's current state.
func (t *tortureRun) currentState(id raft.GroupID) []*groupModel {
	if m, ok := t.groups[id]; ok {
		return []*groupModel{m.clone()}
	}
	return []*groupModel{nil}
}

// possibleStates returns the states that each group may have now: several after an unfinished save, and otherwise one.
func (t *tortureRun) possibleStates() map[raft.GroupID][]*groupModel {
	all := make(map[raft.GroupID][]*groupModel)
	for id := raft.GroupID(1); id <= 3; id++ {
		if all[id] = t.pending[id]; all[id] == nil {
			all[id] = t.currentState(id)
		}
	}
	return all
}

// exactlyStates returns possible states that allow only the given model for each group.
func exactlyStates(groups map[raft.GroupID]*groupModel) map[raft.GroupID][]*groupModel {
	all := make(map[raft.GroupID][]*groupModel)
	for id := raft.GroupID(1); id <= 3; id++ {
		all[id] = []*groupModel{groups[id]}
	}
	return all
}

// matchStates determines which of the possible states each group has. A group that reports damage matches any state,
// and its error is returned as noticed.
func (s *harness) matchStates(options map[raft.GroupID][]*groupModel) (chosen map[raft.GroupID]*groupModel, noticed, err error) {
	ids, err := s.log.Groups()
	if errors.Is(err, persistentlog.ErrDamaged) {
		return nil, err, nil
	}
	if err != nil {
		return nil, nil, fmt.Errorf("groups: %w", err)
	}
	found := make(map[raft.GroupID]bool)
	for _, id := range ids {
		found[id] = true
	}
	chosen = make(map[raft.GroupID]*groupModel)
	for id, states := range options {
		m, saw, err := s.matchGroup(id, found[id], states)
		if err != nil {
			return nil, nil, fmt.Errorf("group %d: %w", id, err)
		}
		if saw != nil {
			noticed = saw
		}
		if m != nil {
			chosen[id] = m
		}
		delete(found, id)
	}
	for id := range found {
		return nil, nil, fmt.Errorf("the log lists group %d, which was never saved", id)
	}
	return chosen, noticed, nil
}

func (s *harness) matchGroup(id raft.GroupID, there bool, states []*groupModel) (m *groupModel, noticed, err error) {
	var errs []error
	for _, m := range states {
		if m == nil || !there {
			if m == nil && !there {
				return nil, nil, nil
			}
			errs = append(errs, fmt.Errorf("group exists: got %t, want %t", there, m != nil))
			continue
		}
		m = m.clone()
		m.markReopened()
		err := s.verifyGroup(id, m)
		if err == nil {
			return m, nil, nil
		}
		if errors.Is(err, persistentlog.ErrDamaged) {
			return m, err, nil
		}
		errs = append(errs, err)
	}
	return nil, nil, errors.Join(errs...)
}
