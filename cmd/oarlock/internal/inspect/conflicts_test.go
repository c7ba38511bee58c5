package inspect

import (
	"errors"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock/client"
	"github.com/oarlock/oarlock/raft"
)

// newAnswer returns the status of a server on the given store, whose membership at index at has the given voters.
func newAnswer(id raft.ServerID, store byte, role raft.Role, term raft.Term, at raft.Index, voters ...raft.Member) Answer {
	g := client.GroupStatus{Group: raft.DefaultGroup, Role: role.String(), Term: term, Born: true}
	g.Membership = raft.MembershipAt{Index: at, Membership: raft.Membership{Voters: voters}}
	return Answer{ID: id, Status: client.Status{Server: id, Store: raft.StoreID{store}, Groups: []client.GroupStatus{g}}}
}

func TestConflictsAreNotedOnTheAffectedServers(t *testing.T) {
	t.Parallel()
	one, two, three := raft.Member{ID: 1, Store: raft.StoreID{1}}, raft.Member{ID: 2, Store: raft.StoreID{2}}, raft.Member{ID: 2, Store: raft.StoreID{3}}
	leads, follows := raft.RoleLeader, raft.RoleFollower
	notBootstrapped, removed, silent := newAnswer(2, 3, follows, 0, 0), newAnswer(2, 3, follows, 4, 0, one, three), newAnswer(2, 3, leads, 4, 0, one, three)
	notBootstrapped.Status.Groups[0].Born = false
	removed.Status.Groups[0].Removed = true
	silent.Err = errors.New("silent")
	for name, c := range map[string]struct {
		answers []Answer
		notes   map[raft.ServerID]string
	}{
		"all is well":                {[]Answer{newAnswer(1, 1, leads, 4, 0, one, two), newAnswer(2, 2, follows, 4, 0, one, two)}, nil},
		"two lead in one term":       {[]Answer{newAnswer(1, 1, leads, 4, 0, one, two), newAnswer(2, 2, leads, 4, 0, one, two)}, map[raft.ServerID]string{1: "server 1 in term 4 and server 2 in term 4 report themselves as leader", 2: "server 1 in term 4 and server 2 in term 4"}},
		"two lead in two terms":      {[]Answer{newAnswer(1, 1, leads, 4, 0, one, two), newAnswer(2, 2, leads, 5, 0, one, two)}, map[raft.ServerID]string{1: "server 1 in term 4 and server 2 in term 5", 2: "report themselves as leader"}},
		"another store serves":       {[]Answer{newAnswer(1, 1, leads, 4, 9, one, two), newAnswer(2, 3, follows, 4, 0, three)}, map[raft.ServerID]string{2: "unrecognized store: server 1 expects server 2 to have store 02000000-"}},
		"the newest membership says": {[]Answer{newAnswer(1, 1, leads, 4, 0, one, two), newAnswer(2, 3, follows, 4, 9, one, three)}, nil},
		"a store is being replaced":  {[]Answer{newAnswer(1, 1, leads, 4, 9, one, two, three), newAnswer(2, 3, follows, 4, 9, one, two, three)}, nil},
		"another store waits":        {[]Answer{newAnswer(1, 1, leads, 4, 9, one, two), notBootstrapped}, nil},
		"a removed one":              {[]Answer{newAnswer(1, 1, leads, 4, 9, one, two), removed}, nil},
		"one does not answer":        {[]Answer{newAnswer(1, 1, leads, 4, 9, one, two), silent}, nil},
	} {
		notes := FindConflicts(c.answers)
		require.Len(t, notes, len(c.notes), "%s: %v", name, notes)
		for id, words := range c.notes {
			require.Contains(t, strings.Join(notes[ReplicaKey{id, raft.DefaultGroup}], "; "), words, name)
		}
	}
}
