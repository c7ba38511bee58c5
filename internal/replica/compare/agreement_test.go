package compare

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock/internal/wire"
	"github.com/oarlock/oarlock/raft"
)

func TestAgreementNeedsAllMembersButADifferenceOnlyTwo(t *testing.T) {
	const unhashed = 0
	members := raft.Membership{Voters: []raft.Member{{ID: 1}, {ID: 2}}, Learners: []raft.Member{{ID: 3}}}
	for name, c := range map[string]struct {
		action           wire.CheckAction
		hashes           []uint64
		agree, isDecided bool
	}{
		"all equal":                    {hashes: []uint64{7, 7, 7}, agree: true, isDecided: true},
		"the learner differs":          {hashes: []uint64{7, 7, 8}, isDecided: true},
		"one is missing":               {hashes: []uint64{7, 7}},
		"one is missing, two differ":   {hashes: []uint64{7, 8}, isDecided: true},
		"one skips an automatic check": {hashes: []uint64{7, 7, unhashed}},
		"one cannot hash":              {action: wire.CheckNow, hashes: []uint64{7, 7, unhashed}, agree: true, isDecided: true},
	} {
		check := &wire.CheckRequest{Action: c.action, Hash: true}
		for i, hash := range c.hashes {
			report := wire.CheckReport{Replica: ReplicaOf(members.Members()[i]), Hashed: hash != unhashed, StateHash: hash}
			check.Reports = append(check.Reports, report)
		}
		for _, asSealed := range []bool{false, true} {
			agree, isDecided := AllAgree(check, members, asSealed)
			require.Equal(t, []bool{c.agree, c.isDecided}, []bool{agree, isDecided}, name)
		}
	}
}

func TestBuildsWithEqualPlainHashesAgreeOnlyAsSealed(t *testing.T) {
	members, check := raft.Membership{Voters: []raft.Member{{ID: 1}, {ID: 2}}}, &wire.CheckRequest{Hash: true}
	for _, m := range members.Voters {
		own := uint64(m.ID)
		check.Reports = append(check.Reports, wire.CheckReport{
			Replica: ReplicaOf(m), Build: own, Hashed: true, Declared: true, StateHash: own, PlainHash: 7,
		})
	}
	for _, asSealed := range []bool{false, true} {
		agree, isDecided := AllAgree(check, members, asSealed)
		require.True(t, isDecided)
		require.Equal(t, asSealed, agree)
	}
}
