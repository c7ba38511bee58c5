package levels

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock"
	"github.com/oarlock/oarlock/internal/apply"
)

// A command may sort or count in a table of its own. That table belongs to no model, so only the call shows its level.
func TestLocalTableOfACommandFollowsTheLevelOfItsEntry(t *testing.T) {
	apply.ProgramOf(newDepotModel(nil).New())
	filled := func() *oarlock.Table[string, int] {
		local := new(oarlock.Table[string, int])
		local.Put("a", 1)
		local.Put("b", 2)
		return local
	}
	sumWhileDeleting := func() (sum int) {
		local := filled()
		for _, n := range local.All() {
			local.Delete("b")
			sum += n
		}
		return sum
	}
	selectByPrefix := func() { filled().Prefix("a", 1) }

	apply.AtLevel(2, func() {
		require.Equal(t, 3, sumWhileDeleting(), "0.10.0 yields the deleted row")
		require.NotPanics(t, selectByPrefix)
	})
	requireNewestRules := func() {
		require.Equal(t, 1, sumWhileDeleting())
		require.Panics(t, selectByPrefix)
	}
	apply.AtLevel(3, requireNewestRules)
	requireNewestRules() // A unit test has no server.
}
