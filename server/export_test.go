package server

import (
	"reflect"
	"testing/synctest"

	"github.com/oarlock/oarlock/raft"
)

// FinishedJobs returns the number of finished jobs that wait for a group's next turn.
func FinishedJobs(s *Server, id raft.GroupID) int {
	synctest.Wait() // instead of the inbox's lock
	pending := reflect.ValueOf(s.group(id).inbox).Elem().FieldByName("pending")
	return pending.Elem().FieldByName("Finished").Len()
}

// CountTurns returns the number of turns that all groups of a server have had.
func CountTurns(s *Server) uint64 { return s.countCosts().Turns }

// HoldLog keeps a group's log as a backup with history does.
func HoldLog(s *Server, id raft.GroupID) (release func()) {
	return s.group(id).replica.HoldLog().Release
}
