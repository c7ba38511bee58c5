package oarlock

import (
	"errors"
	"fmt"
)

// A program with shards often runs the same model in group 1, and leaves that group empty. Model.Read and Model.Wait would
// then answer from the wrong state (design/reads.md#reads-beside-shards).

// groupUse says whether a machine's group has executed a command.
type groupUse uint8

const (
	groupUnused   groupUse = iota
	groupRestored          // unknown, because a snapshot does not record it
	groupUsed
)

var errMissesShards = errors.New("this model runs in shards, but Model.Read and Model.Wait see only group 1, which is empty: " +
	"ask a shard with a query from NewQuery; to read the empty group 1, pass the node to such a query")

// requireUsed returns errMissesShards if the group has executed no command. After a restore, the state is the only evidence.
func (m *modelMachine[S, C, R]) requireUsed() error {
	if m.use == groupRestored {
		empty, err := m.emptyStateHash()
		if err != nil {
			return fmt.Errorf("cannot compare group 1 with the empty state: %w", err)
		}
		m.use = groupUsed
		if m.state.Hash() == empty {
			m.use = groupUnused
		}
	}
	if m.use == groupUnused {
		return errMissesShards
	}
	return nil
}

// emptyStateHash returns the hash that the state would have without any command, in the active schema and version.
func (m *modelMachine[S, C, R]) emptyStateHash() (uint64, error) {
	state, err := m.state.NewEmpty()
	if err != nil {
		return 0, err
	}
	empty := &modelMachine[S, C, R]{model: m.model, state: state}
	defer state.DropTables()
	for to := m.model.core.lowest + 1; to <= min(m.active, m.model.core.highest()); to++ {
		if err := empty.migrate(to, Entry{}); err != nil {
			return 0, err
		}
	}
	return state.Hash(), nil
}
