package oarlock

import (
	"github.com/oarlock/oarlock/internal/apply"
	"github.com/oarlock/oarlock/internal/typed"
	"github.com/oarlock/oarlock/internal/wire"
)

// A model that gets no SetSchema runs inside another state machine, or without a server. This file chooses its level
// (design/upgrades.md#wrapped-layers).

func init() { typed.LevelWithoutState = apply.LevelWithoutState }

// oldLevel stands for all levels below 3, between which neither a wrapped model nor a table without a model differs.
const oldLevel = wire.LevelReload - 1

// mayBeOld spares entries of level 3 the cost of markIfOld.
func (m *modelMachine) mayBeOld() bool {
	return m.state.Level() <= oldLevel || m.assumesNoServer
}

// markIfOld runs the execution of an entry. For one below level 3, it marks the call stack as a server does, because a wrapper
// may have handed the entry to another goroutine.
func (m *modelMachine) markIfOld(entry Entry, execute func()) {
	if m.mayBeOld() && isOldEntry(entry) {
		apply.AtLevel(oldLevel, execute)
	} else {
		execute()
	}
}

func isOldEntry(entry Entry) bool {
	switch {
	case entry.Level > oldLevel:
		return false
	case apply.ExecutesOldEntry(entry.Index, entry.Time):
		return true
	}
	// A server's call takes precedence, because a wrapper may have kept the entry until after the rise.
	return entry.Level != 0 && apply.CallingLevel() == 0
}

// followLevel gives such a model the level at which it executes an entry.
func (m *modelMachine) followLevel(entry Entry) {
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

func (m *modelMachine) assumeNoServer() {
	m.assumesNoServer = true
	m.state.FollowLevel(apply.DefaultLevel(typed.LevelMax))
}

// meetServer withdraws the assumption that there is no server. A wrapper may have filled its model before it gave it to one.
func (m *modelMachine) meetServer() {
	if m.assumesNoServer {
		m.assumesNoServer = false
		m.state.FollowLevel(1)
	}
}

// lookForServer precedes a call that has no entry, but whose effect depends on the level.
func (m *modelMachine) lookForServer() {
	if !m.assumesNoServer || !m.state.FollowsEntries() {
		return
	}
	if level := apply.CallingLevel(); level > oldLevel {
		m.state.FollowLevel(level)
	} else if level != 0 {
		m.meetServer()
	}
}
