package main

import (
	"time"

	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock/raft"
)

// soakProcesses are the process faults: kills, suspensions and restarts.
var soakProcesses = []soakKind{
	{name: "kill a server", most: 2 * time.Second, strike: func(s *soak, f soakFault) func() {
		id, _ := s.who(f)
		s.note("server %d", id)
		s.nodes[id].kill()
		return func() { s.start(id) }
	}},
	{name: "kill all servers", most: time.Second, strike: func(s *soak, _ soakFault) func() {
		for _, id := range s.members {
			s.nodes[id].kill()
		}
		return func() {
			for _, id := range s.members {
				s.start(id)
			}
		}
	}},
	{name: "a server stands still", most: 3 * time.Second, missing: func(*soak) string {
		if !canPause {
			return "this system has no signal that stops a process"
		}
		return ""
	}, strike: func(s *soak, f soakFault) func() {
		id, _ := s.who(f)
		s.note("server %d", id)
		process := s.nodes[id].cmd.Process
		require.NoError(s.t, process.Signal(stopSignal))
		return func() { require.NoError(s.t, process.Signal(goOnSignal)) }
	}},
	{name: "restart all, one by one", heavy: true, strike: func(s *soak, _ soakFault) func() {
		for _, id := range s.members {
			s.restart(id)
			s.isThere(id)
		}
		return nil
	}},
	{name: "restart a server", strike: func(s *soak, f soakFault) func() {
		id, _ := s.who(f)
		s.note("server %d", id)
		s.restart(id)
		return nil
	}},
}

// restart stops a server with SIGTERM and starts it again.
func (s *soak) restart(id raft.ServerID) {
	s.t.Helper()
	code := s.nodes[id].terminate()
	require.Zero(s.t, code, "%s", s.nodes[id].log)
	s.start(id)
}
