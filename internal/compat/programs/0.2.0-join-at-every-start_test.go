package programs

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock"
)

// 0.3.0 made Join refuse removed servers and the stores of other clusters. A member, and a member with a new disk, are
// neither.
func TestMemberCallsJoinAtEveryStart(t *testing.T) {
	ctx := begin(t)
	nodes, all := cluster(t, 3, words.New)
	o := options(t, 4, nil)
	for start := 1; start <= 3; start++ {
		if start == 3 {
			o.Dir, o.ReplaceDisk = t.TempDir(), true
		}
		o.Machine = words.New()
		node := running(t)(oarlock.Join(ctx, o, all[0].Address))
		require.Equal(t, start, count(ctx, t, node, "start"))
		require.NoError(t, node.Close())
	}
	require.Equal(t, 4, count(ctx, t, nodes[0], "start"))
}
