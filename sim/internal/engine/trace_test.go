package engine

import (
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
)

func TestLibraryFailureGetsTheFullTrace(t *testing.T) {
	plan := newFastPlan(1)
	plan.user = &userPlan{}
	w := &world{plan: plan, userOracle: &userOracle{}, fullTrace: new(strings.Builder)}
	w.startUserTrace()
	w.traceFull("a message")
	w.traceBoth("a crash")
	require.Regexp(t, "a message\n.*a crash\n", w.selectedTrace())
	w.userOracle.failure = new(userFailure)
	require.Contains(t, w.selectedTrace(), "a crash")
	require.NotContains(t, w.selectedTrace(), "a message")
}

func TestPrintableBytesAreShownAsText(t *testing.T) {
	for from, want := range map[string]string{
		"":                       "no bytes",
		"note a1 t22":            `"note a1 t22"`,
		"a\x00":                  "61 00",
		strings.Repeat("x", 101): `"` + strings.Repeat("x", 100) + `" … (101 bytes)`,
	} {
		require.Equal(t, want, formatText([]byte(from)))
	}
}
