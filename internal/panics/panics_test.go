package panics

import (
	"errors"
	"io"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
)

// recoverFrom calls f, and returns its panic as an error.
func recoverFrom(f func()) (err error) {
	defer Recover(func() string { return "apply" }, &err)
	f()
	return nil
}

func indexOutOfRange() { _ = []int{1, 2}[len(errPanic.Error())] }

func TestPanicMessageIsOneLineWithItsLocation(t *testing.T) {
	err := recoverFrom(indexOutOfRange)
	require.Regexp(t, `^apply: panic: runtime error: index out of range \[5\] with length 2, in \S+panics.indexOutOfRange at \S*panics_test\.go:\d+$`, err.Error())
	require.True(t, strings.HasPrefix(recoverFrom(func() { panic("a\nb") }).Error(), "apply: panic: a; b, in "))
	require.NotErrorIs(t, recoverFrom(func() { panic(io.EOF) }), io.EOF)
	require.NoError(t, recoverFrom(func() {}))
}

func TestPanicStackIncludesEveryFrame(t *testing.T) {
	var p interface{ Stack() string }
	require.True(t, errors.As(recoverFrom(func() { indexOutOfRange() }), &p))
	stack := strings.Split(p.Stack(), "\n")
	require.Greater(t, len(stack), 2)
	require.Contains(t, stack[0], "panics.indexOutOfRange at ")
	require.Contains(t, stack[1], "TestPanicStackIncludesEveryFrame.func1 at ")
	require.Contains(t, stack[2], "panics.recoverFrom at ")
}

func TestPanicInADeferredCallReplacesTheFirstPanic(t *testing.T) {
	err := recoverFrom(func() {
		defer func() { panic("second") }()
		indexOutOfRange()
	})
	require.ErrorContains(t, err, "panic: second, in ")
	var p interface{ Stack() string }
	require.True(t, errors.As(err, &p))
	require.Contains(t, p.Stack(), "panics.indexOutOfRange at ", "what led to it")
}
