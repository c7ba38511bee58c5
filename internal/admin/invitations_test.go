package admin

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock/internal/remote"
	"github.com/oarlock/oarlock/internal/wire"
	"github.com/oarlock/oarlock/raft"
)

func TestOnlyAMemberThatCouldBootstrapWithoutTheNewServerBlocksIt(t *testing.T) {
	old, longer := []wire.ClientAddress{{ID: 1}}, []wire.ClientAddress{{ID: 1}, {ID: 2}}
	for name, c := range map[string]struct {
		list    wire.ClientList
		refused bool
	}{
		"no list":                      {},
		"lists the server":             {list: wire.ClientList{Members: longer, Begins: wire.BeginsEmpty, NoBootstrap: new(false)}},
		"may not bootstrap":            {list: wire.ClientList{Members: old, NoBootstrap: new(true)}},
		"has joined":                   {list: wire.ClientList{Members: old, NoBootstrap: new(false)}, refused: true},
		"0.5.0, would bootstrap":       {list: wire.ClientList{Members: old, Begins: wire.BeginsEmpty}, refused: true},
		"0.5.0, joined or NoBootstrap": {list: wire.ClientList{Members: old}, refused: true},
	} {
		var d admission
		d.checkLists([]remote.Answer{{Server: 1, List: c.list}}, raft.Membership{Learners: []raft.Member{{ID: 1}}}, 2)
		require.Equal(t, c.refused, d.refusal != nil, name)
		require.Empty(t, d.unchecked, name)
	}
}
