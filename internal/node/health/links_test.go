package health

import (
	"math/bits"
	"math/rand/v2"
	"slices"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock/internal/testcluster"
	"github.com/oarlock/oarlock/internal/wire"
	"github.com/oarlock/oarlock/raft"
)

type link [2]raft.ServerID

func (w world) reportsWith(broken ...link) []wire.ReplicaReport {
	reports := w.reports(1)
	for i := range reports {
		for _, l := range broken {
			if at := slices.Index(l[:], reports[i].Server); at >= 0 {
				reports[i].BrokenLinks = append(reports[i].BrokenLinks, uint64(l[1-at]))
			}
		}
	}
	return reports
}

// electsWithout reports whether the remaining voters elect a leader that serves, whichever logs are the longest. A voter that
// reaches no majority may have the longest log, so nobody can count on its vote.
func (w world) electsWithout(failed uint, broken []link) bool {
	left := slices.DeleteFunc(slices.Concat(w.membership.Voters, w.membership.Outgoing), func(v raft.Member) bool {
		return failed>>(v.ID-1)&1 == 1
	})
	for {
		loser := slices.IndexFunc(left, func(candidate raft.Member) bool {
			return !w.hasQuorum(func(v raft.Member) bool {
				return slices.Contains(left, v) && w.fate[v].stores() &&
					!slices.Contains(broken, link{v.ID, candidate.ID}) && !slices.Contains(broken, link{candidate.ID, v.ID})
			})
		})
		if loser < 0 {
			return slices.ContainsFunc(left, func(v raft.Member) bool { return w.fate[v].serves() })
		}
		left = slices.Delete(left, loser, loser+1)
	}
}

func TestVerdictPromisesNoFailureThatBrokenLinksMakeFatal(t *testing.T) {
	t.Parallel()
	seed := testcluster.Seed(t)
	r := rand.New(rand.NewPCG(seed, 0))
	lowered := 0
	for range 1000 {
		w := randomWorld(r)
		var broken []link
		for range 1 + r.IntN(4) {
			l := link{raft.ServerID(1 + r.IntN(worldServers)), raft.ServerID(1 + r.IntN(worldServers))}
			if l[0] != l[1] && !slices.Contains(l[:], w.leader.ID) {
				broken = append(broken, l)
			}
		}
		if w.leader.ID == 0 {
			continue
		}
		plain, v := Judge(w.reports(1)), Judge(w.reportsWith(broken...))
		promised := v.Groups[0].Tolerates
		if promised == plain.Groups[0].Tolerates {
			require.Equal(t, []any{plain.Level, plain.Notes}, []any{v.Level, v.Notes}, "seed %d: %+v, %v", seed, w, broken)
		} else {
			lowered++
			require.Equal(t, LevelDegraded, v.Level, "seed %d: %+v, %v", seed, w, broken)
		}
		for failed := uint(1); failed < 1<<worldServers; failed++ {
			if bits.OnesCount(failed) <= promised {
				require.True(t, w.electsWithout(failed, broken), "seed %d: %+v, %v, failed %b", seed, w, broken, failed)
			}
		}
	}
	require.Positive(t, lowered, "seed %d", seed)
}

func TestOnlyALinkThatTwoRunningVotersReportLowersTheTolerance(t *testing.T) {
	t.Parallel()
	tolerates := func(reports []wire.ReplicaReport) int { return Judge(reports).Groups[0].Tolerates }
	three := healthyWorld(3)
	v := Judge(three.reportsWith(link{2, 3}))
	require.Equal(t, "3 of 3 servers up; one failure stops the cluster", v.Text)
	require.Equal(t, []string{"server 2 has no connection with another running voter (servers [3]), so they cannot elect a leader together"}, v.Notes)
	require.Equal(t, 1, tolerates(healthyWorld(5).reportsWith(link{2, 3}, link{3, 4}, link{3, 5})))

	restarted := three.reportsWith(link{2, 3})
	restarted[2].BrokenLinks = nil
	require.Equal(t, LevelOK, Judge(restarted).Level)

	three.membership.Learners = []raft.Member{member(4)}
	require.Equal(t, LevelOK, Judge(three.reportsWith(link{2, 4})).Level)

	for _, f := range []fate{fateDead, fateStopped, fateDiskFull} {
		five := healthyWorld(5)
		five.fate[member(5)] = f
		require.Equal(t, 1, tolerates(five.reportsWith(link{2, 5})), "fate %d", f)
	}
}
