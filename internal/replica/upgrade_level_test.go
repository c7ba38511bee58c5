package replica

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock/internal/wire"
)

func TestMemberWithoutTheActiveVersionBlocksTheLevel(t *testing.T) {
	programs := []memberProgram{{id: 1, report: &programReport{VersionMin: 1, VersionMax: 2, LevelMax: 2}}}
	require.Empty(t, levelBlockers(2, 2, programs))
	require.Contains(t, describeBlockers(levelBlockers(2, 3, programs)), "the active version is 3")
	require.EqualValues(t, 2, dueLevel(wire.Rules{Level: 1, Version: 2}, programs))
	require.Zero(t, dueLevel(wire.Rules{Level: 1, Version: 3}, programs))
}
