package main

import (
	"bytes"
	"testing"

	"github.com/stretchr/testify/require"
)

func TestValueSurvivesTheLossOfTheLeader(t *testing.T) {
	var out bytes.Buffer
	require.NoError(t, run(&out))
	require.Regexp(t, `^it was "", and is "one"
it was "one", and is "two"
stopping the leader, server [123]
it was "two", and is "three"
$`, out.String())
}
