package main

import (
	"time"

	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock/raft"
)

// soakProcesses are the process faults: kills, suspensions and restarts.
var soakProcesses = []soakKind{
	{name: "kill a server", durationMax: 2 * time.Second, inject: func(s *soak, f soakFault) func() {
		id, _ := s.chooseServers(f)
		s.addNote("server %d", id)
		s.nodes[id].kill()
		return func() { s.start(id) }
	}},
	{name: "kill all servers", durationMax: time.Second, inject: func(s *soak, _ soakFault) func() {
		for _, id := range s.members {
			s.nodes[id].kill()
		}
		return func() {
			for _, id := range s.members {
				s.start(id)
			}
		}
	}},
	{name: "a server stands still", durationMax: 3 * time.Second, whyUnavailable: func(*soak) string {
		if !canSuspend {
			return "this system has no signal that stops a process"
		}
		return ""
	}, inject: func(s *soak, f soakFault) func() {
		id, _ := s.chooseServers(f)
		s.addNote("server %d", id)
		process := s.nodes[id].cmd.Process
		require.NoError(s.t, process.Signal(stopSignal))
		return func() { require.NoError(s.t, process.Signal(resumeSignal)) }
	}},
	{name: "restart all, one by one", heavy: true, inject: func(s *soak, _ soakFault) func() {
		for _, id := range s.members {
			s.restart(id)
			s.awaitMember(id)
		}
		return nil
	}},
	{name: "restart a server", inject: func(s *soak, f soakFault) func() {
		id, _ := s.chooseServers(f)
		s.addNote("server %d", id)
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
