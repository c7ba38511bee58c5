package server

import (
	"errors"
	"testing"

	"github.com/stretchr/testify/require"
)

func TestTroubleIsNamedUntilItIsOverAndToldOnce(t *testing.T) {
	s := &Server{shared: &shared{}}
	events := s.hub.subscribe(16)
	told := func() (all []string) {
		for len(events.Events()) > 0 {
			e := <-events.Events()
			require.Equal(t, EventTrouble, e.Kind)
			all = append(all, e.Err.Error())
		}
		return all
	}
	s.SetTrouble("b", errors.New("the certificate expires in 30 days"))
	s.SetTrouble("b", errors.New("the certificate expires in 30 days"))
	s.SetTrouble("a", errors.New("the disk is old"))
	s.SetTrouble("c", nil)
	require.Equal(t, []string{"the certificate expires in 30 days", "the disk is old"}, told())
	require.Equal(t, []string{"the disk is old", "the certificate expires in 30 days"}, s.shared.problems.messages())
	s.SetTrouble("b", errors.New("the certificate expires in 7 days"))
	require.Equal(t, []string{"the certificate expires in 7 days"}, told())
	s.SetTrouble("b", nil)
	s.SetTrouble("a", nil)
	require.Empty(t, told())
	require.Empty(t, s.shared.problems.messages())
}
