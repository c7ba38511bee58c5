package panics

import (
	"errors"
	"io"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
)

// guarded is what becomes of a panic in f.
func guarded(f func()) (err error) {
	defer Recover(func() string { return "apply" }, &err)
	f()
	return nil
}

func outOfRange() { _ = []int{1, 2}[len(errPanic.Error())] }

func TestPanicIsToldInOneLineWithItsPlace(t *testing.T) {
	err := guarded(outOfRange)
	require.Regexp(t, `^apply: panic: runtime error: index out of range \[5\] with length 2, in \S+panics\.outOfRange at \S*panics_test\.go:\d+$`, err.Error())
	require.True(t, strings.HasPrefix(guarded(func() { panic("a\nb") }).Error(), "apply: panic: a; b, in "))
	require.NotErrorIs(t, guarded(func() { panic(io.EOF) }), io.EOF)
	require.NoError(t, guarded(func() {}))
}

func TestStackOfAPanicHasEveryCallUpToTheOneThatRecovered(t *testing.T) {
	var p interface{ Stack() string }
	require.True(t, errors.As(guarded(func() { outOfRange() }), &p))
	stack := strings.Split(p.Stack(), "\n")
	require.Greater(t, len(stack), 2)
	require.Contains(t, stack[0], "panics.outOfRange at ")
	require.Contains(t, stack[1], "TestStackOfAPanicHasEveryCallUpToTheOneThatRecovered.func1 at ")
	require.Contains(t, stack[2], "panics.guarded at ")
}

func TestPanicOfADeferredCallHidesTheOneBefore(t *testing.T) {
	err := guarded(func() {
		defer func() { panic("second") }()
		outOfRange()
	})
	require.ErrorContains(t, err, "panic: second, in ")
	var p interface{ Stack() string }
	require.True(t, errors.As(err, &p))
	require.Contains(t, p.Stack(), "panics.outOfRange at ", "what led to it")
}
