package replica

import (
	"math/rand/v2"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock/raft"
)

func TestArchiversReportReplacesTheCopyThatAnOlderServerHasPassedOn(t *testing.T) {
	whole, stripped := backupMark{Index: 5, Time: 7, LagMax: time.Minute}, backupMark{Index: 5, Time: 7}
	require.True(t, whole.follows(stripped))
	require.False(t, stripped.follows(whole))
}

func TestMarkRemembersAnArchiverInAnyOrderOfReports(t *testing.T) {
	random := rand.New(rand.NewPCG(1, 2))
	for range 200 {
		var replicas [3]lastBackup
		var want backupMark
		for i := range replicas {
			replicas[i].r = &Replica{shared: new(Shared)}
		}
		for _, index := range random.Perm(4) {
			report := backupMark{Index: raft.Index(index + 1)}
			if random.IntN(4) == 0 {
				report.LagMax, want.Archived = time.Minute, true
			}
			if report.Index > want.Index {
				want.Index, want.LagMax = report.Index, report.LagMax
			}
			require.NoError(t, replicas[random.IntN(len(replicas))].store(nil, raft.DefaultGroup, report))
		}
		for _, from := range random.Perm(len(replicas)) {
			require.NoError(t, replicas[0].store(nil, raft.DefaultGroup, replicas[from].mark()))
		}
		require.Equal(t, want, replicas[0].mark())
	}
}
