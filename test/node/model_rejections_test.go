package oarlock_test

import (
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock"
	"github.com/oarlock/oarlock/internal/bubble"
	"github.com/oarlock/oarlock/server"
	"github.com/oarlock/oarlock/server/servertest"
)

func TestStatusNamesARejectedFieldOnlyDuringARollout(t *testing.T) {
	type (
		oldCommand struct{ Add int }
		command    struct{ Add, Times int }
	)
	before := oarlock.NewModel(map[int]int{}, func(map[int]int, oarlock.Entry, oldCommand) (int, error) { return 0, nil })
	after := oarlock.NewModel(map[int]int{}, func(map[int]int, oarlock.Entry, command) (int, error) { return 0, nil })
	bubble.Test(t, func(t *testing.T) {
		rollOut(t, before.New, after.New, func(cluster *servertest.Cluster, upgraded int) {
			notes := func() (all []string) {
				for _, id := range cluster.IDs() {
					status := cluster.Server(id).Status()
					require.Empty(t, status.Troubles)
					require.Zero(t, status.Events[server.EventProblem])
					for _, note := range status.Notes {
						if strings.Contains(note, "has rejected commands") {
							all = append(all, note)
						}
					}
				}
				return all
			}
			if upgraded == 0 {
				_, err := cluster.Client().Upgrade(t.Context(), oarlock.UpgradeHold)
				require.NoError(t, err)
			}
			_, err := after.Propose(t.Context(), cluster, command{Add: 1})
			require.NoError(t, err)
			require.Empty(t, notes())
			_, err = after.Propose(t.Context(), cluster, command{Times: 2})
			require.ErrorIs(t, err, oarlock.ErrRejected)
			if upgraded == 0 {
				require.Empty(t, notes())
				return
			}
			require.Len(t, notes(), 1)
			require.Contains(t, notes()[0], `no field "Times"`)
			time.Sleep(time.Minute) // virtual
			require.Empty(t, notes())
			if upgraded < len(cluster.IDs()) {
				return
			}
			_, err = cluster.Client().Upgrade(t.Context(), oarlock.UpgradeRelease)
			require.NoError(t, err)
			_, err = cluster.Propose(t.Context(), []byte("malformed"))
			require.ErrorIs(t, err, oarlock.ErrRejected)
			require.Empty(t, notes(), "after the activation")
		})
	})
}
