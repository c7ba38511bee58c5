package server

import (
	"errors"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock/internal/replica"
	"github.com/oarlock/oarlock/internal/wire"
)

func TestProblemIsListedUntilClearedAndEmittedOnce(t *testing.T) {
	s := &Server{shared: &replica.Shared{}}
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
	require.Equal(t, []string{"the disk is old", "the certificate expires in 30 days"}, s.shared.Problems.Messages(new(wire.Kinds)))
	s.SetProblem("b", errors.New("the certificate expires in 7 days"))
	require.Equal(t, []string{"the certificate expires in 7 days"}, reported())
	s.SetProblem("b", nil)
	s.SetProblem("a", nil)
	require.Empty(t, reported())
	require.Empty(t, s.shared.Problems.Messages(new(wire.Kinds)))
}
