package main

import (
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock/raft"
)

func TestConfirmAcceptsEverySpellingOfTheID(t *testing.T) {
	id, other := raft.ClusterID{0xab, 1}, raft.ClusterID{0xab, 2}
	for _, given := range []string{id.String(), strings.ReplaceAll(id.String(), "-", ""), strings.ToUpper(id.String())} {
		require.NoError(t, confirmWithClusterID("", id, given))
		require.NoError(t, new(adminCall).confirmWord("", id.String(), given))
		require.Error(t, confirmWithClusterID("", other, given))
		require.Error(t, new(adminCall).confirmWord("", other.String(), given))
	}
}
