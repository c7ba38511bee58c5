package replica

import (
	"errors"
	"log/slog"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
)

func TestEndOfAProblemIsLoggedWhenItsMessageLeavesTheStatus(t *testing.T) {
	var log strings.Builder
	s := &Shared{logger: slog.New(slog.NewTextHandler(&log, nil))}
	s.Problems.ended = s.LogResolved
	s.Problems.Set("never set", nil)
	s.Problems.Set("port", errors.New("taken"))
	s.Problems.Set("port", errors.New("still taken"))
	s.Problems.Set("worse", errors.New("withdrawn"))
	s.Problems.withdraw("worse")
	s.Problems.SetForGroup(2, "group 2", errors.New("shared"))
	s.Problems.SetForGroup(3, "group 3", errors.New("shared"))
	s.Problems.clearGroup(2)
	require.Empty(t, log.String())
	s.Problems.Set("port", nil)
	s.Problems.Set("port", nil)
	s.Problems.clearGroup(3)
	require.Regexp(t, `^\S+ level=INFO msg="resolved: trouble" error="still taken"\n\S+ level=INFO msg="resolved: trouble" error=shared\n$`, log.String())
}
