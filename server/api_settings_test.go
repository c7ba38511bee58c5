package server

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock/internal/replica"
	"github.com/oarlock/oarlock/internal/wire"
)

func TestLeaderThatSendsNoDigestOfItsTLSFilesMatches(t *testing.T) {
	s, own := &Server{shared: new(replica.Shared)}, map[string]string{revokedKey: "1", authoritiesKey: "1"}
	s.compareSettings(1, own, map[string]string{revokedKey: "2", authoritiesKey: "2"})
	require.Len(t, s.shared.Notes.Messages(new(wire.Kinds)), 2)
	s.compareSettings(2, own, nil)
	require.Empty(t, s.shared.Notes.Messages(new(wire.Kinds)))
}
