package fitness

import (
	"reflect"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock/internal/wire"
	"github.com/oarlock/oarlock/raft"
)

type outcome struct {
	count  Count
	gate   Gate
	source Source
}

// outcomes has a row for each field of Replica.
var outcomes = map[string]outcome{
	"NotOpen":       {Down, Wait, Unfit},
	"Stopped":       {Down, Wait, Unfit},
	"Unborn":        {0, Wait, Unfit},
	"Removed":       {0, Wait, Unfit},
	"LostData":      {Down, Wait, Unfit},
	"StorageHung":   {Down, Proceed, Good},
	"StoreDeleted":  {NotStoring, Stop, Failing},
	"DiskFull":      {NotStoring, Proceed, Good},
	"NoSnapshot":    {NotServing, Wait, Unfit},
	"ApplyHung":     {NotServing, Proceed, Good},
	"Witness":       {NotServing, Proceed, Unfit},
	"NoLeader":      {0, Wait, Good},
	"CommandsHeld":  {0, Wait, Good},
	"Rejecting":     {NotServing, Wait, Good},
	"Refused":       {0, Wait, Good},
	"Fetching":      {NotStoring | NotServing, Wait, Good},
	"Stalled":       {NotStoring | NotServing, Proceed, Good},
	"Quarantined":   {NotServing, Wait, Suspect},
	"Replacing":     {NotServing, Proceed, Failing},
	"StateDiffers":  {0, Proceed, Suspect},
	"ReplayDiffers": {0, Stop, Suspect},
	"ReplayPending": {0, Wait, Failing},
	"BuildsDiffer":  {0, Stop, Good},
	"Unlinked":      {NotStoring | NotServing, Wait, Good},
}

func judgeWith(names ...string) Judgement {
	var r Replica
	for _, name := range names {
		reflect.ValueOf(&r).Elem().FieldByName(name).SetBool(true)
	}
	return Judge(r)
}

func TestEveryDefectHasItsOutcomeAndAReason(t *testing.T) {
	require.Zero(t, judgeWith())
	require.Len(t, outcomes, reflect.TypeFor[Replica]().NumField(), "give the new defect a row")
	for name, want := range outcomes {
		j := judgeWith(name)
		require.Equal(t, want, outcome{j.Count, j.Gate, j.Source}, name)
		require.Equal(t, want.count != 0 && name != "Witness", j.CountReason != "", name)
		require.Equal(t, want.gate != Proceed, j.GateReason != "", name)
		require.Equal(t, want.source != Good, j.SourceReason != "", name)
	}
}

func TestNoDefectHidesAWorseOne(t *testing.T) {
	for first, a := range outcomes {
		for second, b := range outcomes {
			j := judgeWith(first, second)
			want := outcome{a.count | b.count, max(a.gate, b.gate), max(a.source, b.source)}
			require.Equal(t, want, outcome{j.Count, j.Gate, j.Source}, "%s and %s", first, second)
			if a.gate > b.gate {
				require.Equal(t, judgeWith(first).GateReason, j.GateReason, "%s and %s", first, second)
			}
			if a.count == Down && b.count != Down {
				require.Equal(t, judgeWith(first).CountReason, j.CountReason, "%s and %s", first, second)
			}
		}
	}
}

func TestOnlyADifferenceOfStatesThatFollowsTheBuildsIsBetweenBuilds(t *testing.T) {
	type ids = []raft.ServerID
	for name, c := range map[string]struct {
		servers, others ids
		builds          []uint64 // of the servers from 1 on
		want            []ids
	}{
		"one new build":             {ids{1}, ids{2, 3}, []uint64{8, 7, 7}, []ids{{1}, {2, 3}}},
		"a new majority":            {ids{3}, ids{1, 2}, []uint64{8, 8, 7}, []ids{{3}, {1, 2}}},
		"two beside a witness":      {ids{1, 2}, nil, []uint64{8, 7, 9}, []ids{{1}, {2}}},
		"two against two":           {ids{1, 2, 3, 4}, nil, []uint64{8, 7, 8, 7}, []ids{{1, 3}, {2, 4}}},
		"one server is down":        {ids{1}, ids{2, 3}, []uint64{8, 7}, []ids{{1}, {2}}},
		"gone back":                 {ids{1}, ids{2, 3}, []uint64{7, 7, 7}, nil},
		"the new build is down":     {ids{3}, ids{1, 2}, []uint64{7, 7}, nil},
		"an old build has diverged": {ids{2}, ids{1, 3}, []uint64{8, 7, 7}, nil},
		"the cure for all three":    {ids{1, 2, 3}, nil, []uint64{8, 7, 7}, nil},
	} {
		builds := make(map[raft.ServerID]uint64)
		for i, build := range c.builds {
			builds[raft.ServerID(i+1)] = build
		}
		d := []wire.Difference{{Kind: wire.DifferenceState, Servers: c.servers, Others: c.others}}
		require.Nil(t, BetweenBuilds(d, builds), "%s, but the difference may be older than the rollout", name)
		d[0].AcrossBuilds = true
		require.Equal(t, c.want, BetweenBuilds(d, builds), name)
		require.True(t, Deviates(c.servers[0], d), name)
		d[0].Kind = wire.DifferenceResults
		require.Nil(t, BetweenBuilds(d, builds), name)
		require.False(t, Deviates(c.servers[0], d), name)
	}
}
