package oarlock_test

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock"
	"github.com/oarlock/oarlock/internal/bubble"
	"github.com/oarlock/oarlock/server/servertest"
)

type meters struct {
	Narrow int32
	Wide   int64
}

func narrowReading(s *meters, _ struct{}) (int64, error) { return int64(s.Narrow), nil }
func wideReading(s *meters, _ struct{}) (int64, error)   { return s.Wide, nil }

func TestQueryGivesOneAnswerWhileAMigrationMovesItsData(t *testing.T) {
	type oldMeters struct{ Narrow int32 }
	before := oarlock.ModelOf(&oldMeters{500})
	oarlock.NewQuery(before, "reading", func(s *oldMeters, _ struct{}) (int64, error) { return int64(s.Narrow), nil })
	after := oarlock.ModelOf(&meters{Narrow: 500}).Version(2, func(s *meters, _ oarlock.Entry) error {
		*s = meters{Wide: int64(s.Narrow)}
		return nil
	}, nil).Version(3, nil, nil)
	reading := oarlock.NewQuery(after, "reading", narrowReading).Version(2, wideReading)
	bubble.Test(t, func(t *testing.T) {
		rollOut(t, before.New, after.New, func(cluster *servertest.Cluster, upgraded int) {
			got, err := reading.Ask(t.Context(), cluster.Client(), struct{}{})
			require.NoError(t, err)
			require.EqualValues(t, 500, got)
			require.NoError(t, cluster.Settle(t.Context()))
			want, err := cluster.Client().Query(t.Context(), reading.Encode(struct{}{}))
			require.NoError(t, err)
			for _, id := range cluster.IDs() {
				local, err := cluster.Machine(id).Query(reading.Encode(struct{}{}))
				require.NoError(t, err)
				require.Equal(t, want, local, "server %d, after %d upgrades", id, upgraded)
			}
			status, err := cluster.Client().Upgrade(t.Context(), oarlock.UpgradeShow)
			require.NoError(t, err)
			require.Equal(t, upgraded == len(cluster.IDs()), status.Version == 3)
		})
	})
}

func TestQueryVersionRefusesAWrongDeclaration(t *testing.T) {
	m := oarlock.ModelOf(&meters{}).Version(2, nil, nil)
	q := oarlock.NewQuery(m, "reading", narrowReading)
	refusal := func(version uint64, answer any) (text any) {
		defer func() { text = recover() }()
		return q.Version(version, answer)
	}
	require.Contains(t, refusal(2, func(*meters, int) (int64, error) { return 0, nil }), "pass a func(*oarlock_test.meters, struct {}) (int64, error)")
	require.Contains(t, refusal(2, nil), "not nil")
	require.Contains(t, refusal(1, wideReading), "cannot add version 1")
	require.Contains(t, refusal(3, wideReading), "cannot add version 3")
	require.Nil(t, refusal(2, wideReading))
	require.Contains(t, refusal(2, wideReading), "cannot add version 2")
	m.New()
	require.Contains(t, refusal(2, wideReading), "already in use")
}
