package replica

import (
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock/internal/wire"
	"github.com/oarlock/oarlock/raft"
)

func TestSummaryNamesEachPartOfAReleaseOnce(t *testing.T) {
	var manyFields string
	for i := range 25 {
		manyFields += fmt.Sprintf("+state.F%02d int\n", i)
	}
	for items, want := range map[string][]string{
		`+state field=Savings
		+state.Savings int
		+state field=Users
		+state.Users table[str]
		+state.Users[] object
		+state.Users[] field=Place
		+state.Users[].Place str
		+command deposit/2 object
		+command deposit/2 field=Payer
		+command deposit/2.Payer default=a0
		+result command deposit/2 int
		+command transfer/1 object
		+query show/2 object
		+result query show/2 str
		+error Overdrawn exception`: {
			"add: the table Users", "add: the field Savings", "add: the commands deposit (version 2) and transfer",
			"add: the query show (version 2)", "add: the error Overdrawn",
		},
		`+state.oarlock:atomic commands
		+state.Accounts[].Limit int64
		+command:pay.Note string
		+command:lock struct
		+command:lock.Owner string
		+result:lock bool
		-state.Old []struct
		-state.Old[].Name string`: {
			"add: atomic commands", "add: the field Accounts[].Limit", "add: the commands lock and pay.Note", "remove: the field Old",
		},
		`-state.Size int32
		+state.Size int64
		-state.Items[].Count default=01
		+state.Items[].Count default=02
		+state.Colour member=RED
		+command:login.#6 Agent`: {"add: the field Colour.RED", "change: the fields Items[].Count and Size", "change: the command login"},
		"+a layer's own item": {"add: the item a layer's own item"},
		manyFields:            {"add: the fields F00, F01, F02, F03, F04, F05, F06, F07, F08, F09 and 15 more"},
	} {
		var changes []wire.UpgradeChange
		for line := range strings.Lines(items) {
			line = strings.TrimSpace(line)
			changes = append(changes, wire.UpgradeChange{Item: line[1:], Removes: line[0] == '-'})
		}
		require.Equal(t, want, summarizeChanges(changes))
	}
}

func TestLeaderComparesProgramsAgainOnlyAfterAChange(t *testing.T) {
	random := rand.New(rand.NewPCG(1, 0))
	schemas := [][]string{nil, {"state.A int"}, {"state.A int", "state.B int"}}
	active, programs := wire.Rules{Level: 4, Version: 1}, []memberProgram{{id: 1}, {id: 2}}
	var kept programComparison
	for range 2000 {
		programs = slices.Clone(programs)
		p, report := &programs[random.IntN(2)], programReport{VersionMin: 1, VersionMax: 2}
		if p.report != nil {
			report = *p.report
		}
		p.report = &report
		switch n := random.IntN(3); random.IntN(7) {
		case 0:
			active.Version = uint64(1 + n)
		case 1:
			active.Schema = schemas[n]
		case 2:
			report.VersionMin = uint64(1 + n)
		case 3:
			report.VersionMax = uint64(1 + n)
		case 4:
			report.Schema = schemas[n]
		case 5:
			p.id = raft.ServerID(1 + n)
		default:
			p.report, p.missing = nil, fmt.Sprint("reason ", n)
		}
		got, want := *kept.of(active, programs), *new(programComparison).of(active, programs)
		got.programs, want.programs = nil, nil
		require.Equal(t, want, got)

		before := &kept.programs[0]
		require.Same(t, before, &kept.of(active, slices.Clone(programs)).programs[0])
	}
}
