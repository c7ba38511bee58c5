package main

import (
	"bytes"
	"os"
	"testing"

	"github.com/stretchr/testify/require"
)

// run.sh compares the other languages with the same transcript.
func TestOutputMatchesTheSharedTranscript(t *testing.T) {
	script, err := os.ReadFile("../script.txt")
	require.NoError(t, err)
	want, err := os.ReadFile("../transcript.txt")
	require.NoError(t, err)
	var got bytes.Buffer
	require.NoError(t, run(t.Context(), bytes.NewReader(script), &got))
	require.Equal(t, string(want), got.String())
}
