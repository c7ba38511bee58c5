package oarlock_test

import (
	"errors"
	"fmt"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock"
	"github.com/oarlock/oarlock/internal/bubble"
	"github.com/oarlock/oarlock/internal/wire"
)

func modelReturning[R any](result R) *oarlock.Model[map[int]int, int, R] {
	return oarlock.NewModel(map[int]int{}, func(map[int]int, oarlock.Entry, int) (R, error) { return result, nil })
}

func TestReleaseWaitsUntilItDeclaresARenamedResult(t *testing.T) {
	type tagged struct {
		Debt int `oarlock:"was=Owed"`
	}
	bubble.Test(t, func(t *testing.T) {
		old, renamed := modelReturning(struct{ Owed int }{500}), modelReturning(struct{ Debt int }{500})
		program := old.New
		cluster := startAtLevel(t, wire.LevelMax, &program)
		program = renamed.New
		crashAndSettle(t, cluster)
		require.Regexp(t, "activates no new schema yet: .*result.Owed.*was=Owed", fmt.Sprint(cluster.Server(1).Status().Troubles))
		_, err := old.Propose(t.Context(), cluster, 1)
		require.Regexp(t, `the command was executed, but .*lacks the field Owed, and has the unknown field "Debt"`, err)
		require.False(t, oarlock.NotApplied(err) || errors.As(err, new(*oarlock.Refused)))
		bill, err := renamed.Propose(t.Context(), cluster, 1)
		require.NoError(t, err)
		require.Equal(t, 500, bill.Debt)

		program = modelReturning(tagged{500}).New
		crashAndSettle(t, cluster)
		require.Empty(t, cluster.Server(1).Status().Troubles)
		statement, err := old.Propose(t.Context(), cluster, 1)
		require.NoError(t, err)
		require.Equal(t, 500, statement.Owed)
	})
}
