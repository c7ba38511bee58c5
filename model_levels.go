package oarlock

import (
	"github.com/oarlock/oarlock/internal/apply"
	"github.com/oarlock/oarlock/internal/typed"
)

// A model that gets no SetSchema runs inside another state machine, or without a server. This file chooses its level
// (design/levels.md#a-wrapped-model).

func init() { typed.ExecutesBelowLevel3 = apply.ExecutesBelowLevel3 }

// followLevel gives such a model the level at which it executes an entry.
func (m *modelMachine[S, C, R]) followLevel(entry Entry) {
	level := entry.Level
	if level == 0 {
		if m.state.Level() == typed.LevelMax && !m.assumesNoServer {
			return
		}
		if level = apply.CallingLevel(); level == 0 && entry.Term == 0 {
			m.assumeNoServer()
			return
		}
	}
	m.meetServer()
	// Only a restore lowers the level. The call stack gives just a lower bound, and a wrapper may have kept an older entry.
	m.state.FollowLevel(max(level, m.state.Level()))
}

func (m *modelMachine[S, C, R]) assumeNoServer() {
	m.assumesNoServer = true
	m.state.FollowLevel(typed.LevelMax)
}

// meetServer withdraws the assumption that there is no server. A wrapper may have filled its model before it gave it to one.
func (m *modelMachine[S, C, R]) meetServer() {
	if m.assumesNoServer {
		m.assumesNoServer = false
		m.state.FollowLevel(1)
	}
}

// lookForServer precedes a call that has no entry, but whose effect depends on the level.
func (m *modelMachine[S, C, R]) lookForServer() {
	if !m.assumesNoServer || !m.state.FollowsEntries() {
		return
	}
	if level := apply.CallingLevel(); level != 0 && level < typed.LevelMax {
		m.meetServer()
	}
}
