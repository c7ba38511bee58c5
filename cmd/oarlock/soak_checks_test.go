package main

import (
	"errors"
	"regexp"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock/server"
)

var divergenceLine = regexp.MustCompile(`(?m)^.*msg="?(` + server.EventDifference.String() + `|` + server.EventQuarantine.String() + `).*$`)

func requireNoDivergenceLogged(t *testing.T, log string) {
	t.Helper()
	require.Empty(t, divergenceLine.FindAllString(log, 5), "a server has reported a difference between replicas")
}

// requireCheckedAndEqual fails if any process of the run has reported a difference, or if the servers have not compared
// their states by themselves. It needs the load, because an idle group makes no checks.
func (s *soak) requireCheckedAndEqual() {
	s.t.Helper()
	eventually(s.t, "the servers have made a state check", func() error {
		g, err := s.group(s.awaitLeader())
		if err == nil && g.Checks.StateIndex == 0 {
			err = errors.New("the leader has compared no state hash")
		}
		return err
	})
	for _, log := range s.logs {
		requireNoDivergenceLogged(s.t, log.String())
	}
}
