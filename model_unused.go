package oarlock

import (
	"errors"
	"fmt"
	"sync"

	"github.com/oarlock/oarlock/internal/typed"
)

// A program with shards often runs the same model in group 1, and leaves that group empty. Model.Read and Model.Wait would
// then answer from the wrong state (design/server.md#local-reads).

// groupUse says whether a machine's group has executed a command.
type groupUse uint8

const (
	groupUnused   groupUse = iota
	groupRestored          // unknown, because a snapshot does not record it
	groupUsed
)

var errMissesShards = errors.New("this model runs in shards, but Model.Read and Model.Wait see only group 1, which is empty: " +
	"ask a shard with a query from NewQuery; to read the empty group 1, pass the node to such a query")

// requireUsed returns errMissesShards if the group has executed no command.
func (m *modelMachine) requireUsed() error { return m.useCheck()() }

// useCheck returns requireUsed for the current state, as a function for any goroutine.
func (m *modelMachine) useCheck() func() error {
	switch {
	case m.use == groupUsed:
		return acceptUse
	case m.use == groupUnused:
		return refuseUse
	case m.restoredCheck == nil:
		m.restoredCheck = sync.OnceValue(m.comparisonWithEmpty())
	}
	return m.restoredCheck
}

func acceptUse() error { return nil }
func refuseUse() error { return errMissesShards }

// comparisonWithEmpty is the useCheck after a restore, when the state is the only evidence. It compares the state's hash with
// the one that it would have without any command, in the active schema and version.
func (m *modelMachine) comparisonWithEmpty() func() error {
	hash, newEmpty, active := m.state.Hash(), m.state.EmptyMaker(), m.active
	return func() error {
		empty, err := m.model.emptyStateHash(newEmpty, active)
		if err != nil {
			return fmt.Errorf("cannot compare group 1 with the empty state: %w", err)
		}
		if hash == empty {
			return errMissesShards
		}
		return nil
	}
}

func (c *modelCore) emptyStateHash(newEmpty func() (*typed.State, error), version uint64) (uint64, error) {
	state, err := newEmpty()
	if err != nil {
		return 0, err
	}
	empty := &modelMachine{model: c, state: state}
	defer state.DropTables()
	for to := c.lowest + 1; to <= min(version, c.highest()); to++ {
		if err := empty.migrate(to, Entry{}); err != nil {
			return 0, err
		}
	}
	return state.Hash(), nil
}
