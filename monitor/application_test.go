package monitor

import (
	"math/rand/v2"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock/internal/testcluster"
	"github.com/oarlock/oarlock/internal/wire"
	"github.com/oarlock/oarlock/raft"
)

func TestShardsThatComeAndGoHaveOneSeriesWhoseCountersNeverDrop(t *testing.T) {
	random := rand.New(rand.NewPCG(testcluster.Seed(t), 0))
	var u applicationUsage
	owner, all, want := usageOwner{Kind: "users"}, map[raft.GroupID]wire.Usage{}, wire.CommandUsage{Name: "put"}
	usageOf := func(calls uint64) wire.Usage {
		return wire.Usage{
			Commands: []wire.CommandUsage{{Name: "put", Executed: calls, Refused: 2 * calls, Nanos: 3 * calls}},
			Tables:   []wire.TableSize{{Name: "Users", Rows: 1, Bytes: 10}},
		}
	}
	all[100] = usageOf(0)
	for range 1000 {
		id, calls := raft.GroupID(random.IntN(20)), random.Uint64N(5)
		switch before, isHere := all[id]; {
		case !isHere:
			all[id] = usageOf(calls)
		case calls == 0:
			delete(all, id)
		default:
			all[id] = usageOf(before.Commands[0].Executed + calls)
		}
		want.Executed, want.Refused, want.Nanos = want.Executed+calls, want.Refused+2*calls, want.Nanos+3*calls
		require.Equal(t, usageView{
			[]commandView{{owner, want}}, []tableView{{owner, wire.TableSize{Name: "Users", Rows: uint64(len(all)), Bytes: 10 * uint64(len(all))}}},
		}, u.add(all, func(raft.GroupID) (usageOwner, bool) { return owner, true }))
	}
}
