package server

import (
	"errors"
	"log/slog"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
)

func TestProblemIsListedUntilClearedAndEmittedOnce(t *testing.T) {
	s := &Server{shared: &shared{}}
	events := s.hub.subscribe(16)
	reported := func() (all []string) {
		for len(events.Events()) > 0 {
			e := <-events.Events()
			require.Equal(t, EventProblem, e.Kind)
			all = append(all, e.Err.Error())
		}
		return all
	}
	s.SetProblem("b", errors.New("the certificate expires in 30 days"))
	s.SetProblem("b", errors.New("the certificate expires in 30 days"))
	s.SetProblem("a", errors.New("the disk is old"))
	s.SetProblem("c", nil)
	require.Equal(t, []string{"the certificate expires in 30 days", "the disk is old"}, reported())
	require.Equal(t, []string{"the disk is old", "the certificate expires in 30 days"}, s.shared.problems.messages())
	s.SetProblem("b", errors.New("the certificate expires in 7 days"))
	require.Equal(t, []string{"the certificate expires in 7 days"}, reported())
	s.SetProblem("b", nil)
	s.SetProblem("a", nil)
	require.Empty(t, reported())
	require.Empty(t, s.shared.problems.messages())
}

func TestEndOfAProblemIsLoggedWhenItsMessageLeavesTheStatus(t *testing.T) {
	var log strings.Builder
	s := &shared{logger: slog.New(slog.NewTextHandler(&log, nil))}
	s.problems.ended = s.logResolved
	s.problems.set("never set", nil)
	s.problems.set("port", errors.New("taken"))
	s.problems.set("port", errors.New("still taken"))
	s.problems.set("worse", errors.New("withdrawn"))
	s.problems.withdraw("worse")
	s.problems.setForGroup(2, "group 2", errors.New("shared"))
	s.problems.setForGroup(3, "group 3", errors.New("shared"))
	s.problems.clearGroup(2)
	require.Empty(t, log.String())
	s.problems.set("port", nil)
	s.problems.set("port", nil)
	s.problems.clearGroup(3)
	require.Regexp(t, `^\S+ level=INFO msg="resolved: trouble" error="still taken"\n\S+ level=INFO msg="resolved: trouble" error=shared\n$`, log.String())
}
