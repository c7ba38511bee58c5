package oarlock_test

import (
	"fmt"
	"math/rand/v2"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock"
	"github.com/oarlock/oarlock/internal/bubble"
	"github.com/oarlock/oarlock/internal/slowtest"
	"github.com/oarlock/oarlock/internal/testcluster"
	"github.com/oarlock/oarlock/internal/wire"
	"github.com/oarlock/oarlock/raft"
	"github.com/oarlock/oarlock/server"
	"github.com/oarlock/oarlock/server/servertest"
)

// agendaModel has a command after which snapshots fail, because a key has a time zone.
func agendaModel[S any](days func(*S) *map[time.Time]bool) *oarlock.Model[*S, bool, bool] {
	return oarlock.NewModel(new(S), func(s *S, _ oarlock.Entry, _ bool) (bool, error) {
		*days(s) = map[time.Time]bool{time.Unix(1, 0).In(time.FixedZone("", 3600)): true}
		return true, nil
	})
}

func withRepair[S any](days func(*S) *map[time.Time]bool) (*oarlock.Model[*S, bool, bool], func(*testing.T, *servertest.Cluster) error) {
	m := agendaModel(days)
	repair := oarlock.NewCommand(m, "repair", func(s *S, _ oarlock.Entry, _ bool) (bool, error) {
		clear(*days(s))
		return true, nil
	})
	return m, func(t *testing.T, c *servertest.Cluster) error {
		_, err := repair.Propose(t.Context(), c, true)
		return err
	}
}

func TestRepairIsActivatedWithoutASnapshotUnlessTheVersionOrAStoredTypeChanges(t *testing.T) {
	type (
		agenda struct{ Days map[time.Time]bool }
		larger struct{ Days, Holidays map[time.Time]bool }
	)
	bubble.Test(t, func(t *testing.T) {
		days := func(s *agenda) *map[time.Time]bool { return &s.Days }
		first := agendaModel(days)
		program := first.New
		cluster := startAtLevel(t, wire.LevelMax, &program)
		_, err := first.Propose(t.Context(), cluster, true)
		require.NoError(t, err)

		plain, repair := withRepair(days)
		withVersion, _ := withRepair(days)
		withField, _ := withRepair(func(s *larger) *map[time.Time]bool { return &s.Days })
		for _, program = range []func() oarlock.StateMachine{withVersion.Version(2, nil, nil).New, withField.New} {
			crashAndSettle(t, cluster)
			require.ErrorIs(t, repair(t, cluster), oarlock.ErrRejected)
			require.Regexp(t, "activates no new schema until", cluster.Server(1).Status().Troubles)
		}
		program = plain.New
		crashAndSettle(t, cluster)
		require.NoError(t, repair(t, cluster))
		require.NoError(t, cluster.Server(1).TakeSnapshot(t.Context(), raft.DefaultGroup))
	})
}

type (
	postal   struct{ Name, Company, Street, City, Region, Postcode, Country, Phone, Email string }
	flatBook struct{ Count int }
	richBook struct { // Its schema exceeds 1 KiB.
		Count    int
		Contacts []struct{ Home, Billing, Shipping, Office postal }
	}
)

// Version 2 has no migration, and version 3 moves the data to a new field. Some servers have entries that are too small
// for the new schema.
func TestMigrationWaitsForFieldsThatDoNotFitIntoAnEntry(t *testing.T) {
	slowtest.Mark(t)
	before := oarlock.NewModel(&flatBook{}, func(s *flatBook, _ oarlock.Entry, n int) (int, error) {
		s.Count += n
		return s.Count, nil
	})
	after := oarlock.NewModel(&richBook{}, func(s *richBook, _ oarlock.Entry, n int) (int, error) {
		s.Count += n
		return s.Count + len(s.Contacts), nil
	}).NotAtomic().Version(2, nil, nil).Version(3, func(s *richBook, _ oarlock.Entry) error {
		s.Count, s.Contacts = 0, make([]struct{ Home, Billing, Shipping, Office postal }, s.Count)
		return nil
	}, nil)
	r := rand.New(rand.NewPCG(testcluster.Seed(t), 0))
	for run := range 8 {
		t.Run(fmt.Sprint(run), func(t *testing.T) {
			bubble.Test(t, func(t *testing.T) {
				servers, program, count := 1+2*min(run, 1), before.New, 0
				small := 1 + r.IntN(1<<servers-1) // a bit for each server
				cluster := servertest.Start(t, servertest.Options{
					Servers: servers, Seed: r.Uint64(), Machine: func(oarlock.ServerID) oarlock.StateMachine { return program() },
					Configure: func(id oarlock.ServerID, o *server.Options) {
						if small>>(id-1)&1 != 0 {
							o.CommandBytesMax = 1 << 10
						}
					},
				})
				requireVersionAfterRestarts := func(want uint64) {
					for _, k := range r.Perm(servers) {
						id, stop := oarlock.ServerID(k+1), cluster.Stop
						if r.IntN(2) == 0 {
							stop = cluster.Crash
						}
						require.NoError(t, stop(id))
						require.NoError(t, cluster.Start(id))
						time.Sleep(3 * time.Second)
						got, err := before.Propose(t.Context(), cluster, 1)
						require.NoError(t, err)
						count++
						require.Equal(t, count, got)
					}
					status, err := cluster.Client().Upgrade(t.Context(), oarlock.UpgradeShow)
					require.NoError(t, err)
					require.Equal(t, want, status.Version)
					require.Equal(t, want == 2, len(status.Blockers) > 0, "%v", status.Blockers)
				}
				time.Sleep(3 * time.Second)
				requireVersionAfterRestarts(1)
				program = after.New
				requireVersionAfterRestarts(2)
				requireVersionAfterRestarts(2)
				small = 0
				requireVersionAfterRestarts(3)
				requireVersionAfterRestarts(3)
			})
		})
	}
}
