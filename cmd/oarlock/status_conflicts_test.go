package main

import (
	"errors"
	"fmt"
	"path/filepath"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock/client"
	"github.com/oarlock/oarlock/raft"
)

// The cluster started with one server and has grown. That server is formatted again with its original configuration
// file, which lists no other server that init could ask.
func TestStatusDetectsTwoClustersWithTheSameID(t *testing.T) {
	t.Parallel()
	c := startedCluster(t, 1)
	old := filepath.Join(filepath.Dir(c.path), "old.toml")
	require.NoError(t, c.conf.Clone().Write(old))
	c.join(2)
	c.join(3)
	oarlock(t, "member", "add", c.path, "2", "3").succeeds(t)
	store := c.asMember(1).Store
	c.nodes[1].kill()
	c.reformat(1)
	eventually(t, "one of the others leads", func() error {
		_, code := c.statusNotes()
		if code != 0 {
			return fmt.Errorf("exit status %d", code)
		}
		return nil
	})
	full := c.path
	c.path = old
	c.start(1)
	c.path = full
	eventually(t, "status says so", func() error {
		notes, code := c.statusNotes()
		other := notes["2"] + notes["3"]
		if code != exitFailed || !containsAll(notes["1"], "report themselves as leader", "server 1 in term", "unrecognized store", "to have store "+store.String(), "keep its data directory") ||
			!containsAll(other, "report themselves as leader", "server 1 in term") || strings.Contains(other, "unrecognized store") {
			return fmt.Errorf("exit status %d, notes %q", code, notes)
		}
		return nil
	})
	oarlock(t, "status", c.path).fails(t, exitFailed, "the servers of "+c.path+" may have diverged into two histories", "NOTE")
	c.nodes[1].kill()
	notes, code := c.statusNotes()
	require.Zero(t, code)
	require.NotContains(t, notes["2"]+notes["3"], "lead")
}

// newAnswer returns the status of a server on the given store, whose membership at index at has the given voters.
func newAnswer(id raft.ServerID, store byte, role raft.Role, term raft.Term, at raft.Index, voters ...raft.Member) memberAnswer {
	g := client.GroupStatus{Group: raft.DefaultGroup, Role: role.String(), Term: term, Born: true}
	g.Membership = raft.MembershipAt{Index: at, Membership: raft.Membership{Voters: voters}}
	return memberAnswer{id: id, status: client.Status{Server: id, Store: raft.StoreID{store}, Groups: []client.GroupStatus{g}}}
}

func TestConflictsAreNotedOnTheAffectedServers(t *testing.T) {
	t.Parallel()
	one, two, three := raft.Member{ID: 1, Store: raft.StoreID{1}}, raft.Member{ID: 2, Store: raft.StoreID{2}}, raft.Member{ID: 2, Store: raft.StoreID{3}}
	leads, follows := raft.RoleLeader, raft.RoleFollower
	notBootstrapped, removed, silent := newAnswer(2, 3, follows, 0, 0), newAnswer(2, 3, follows, 4, 0, one, three), newAnswer(2, 3, leads, 4, 0, one, three)
	notBootstrapped.status.Groups[0].Born = false
	removed.status.Groups[0].Removed = true
	silent.err = errors.New("silent")
	for name, c := range map[string]struct {
		answers []memberAnswer
		notes   map[raft.ServerID]string
	}{
		"all is well":                {[]memberAnswer{newAnswer(1, 1, leads, 4, 0, one, two), newAnswer(2, 2, follows, 4, 0, one, two)}, nil},
		"two lead in one term":       {[]memberAnswer{newAnswer(1, 1, leads, 4, 0, one, two), newAnswer(2, 2, leads, 4, 0, one, two)}, map[raft.ServerID]string{1: "server 1 in term 4 and server 2 in term 4 report themselves as leader", 2: "server 1 in term 4 and server 2 in term 4"}},
		"two lead in two terms":      {[]memberAnswer{newAnswer(1, 1, leads, 4, 0, one, two), newAnswer(2, 2, leads, 5, 0, one, two)}, map[raft.ServerID]string{1: "server 1 in term 4 and server 2 in term 5", 2: "report themselves as leader"}},
		"another store serves":       {[]memberAnswer{newAnswer(1, 1, leads, 4, 9, one, two), newAnswer(2, 3, follows, 4, 0, three)}, map[raft.ServerID]string{2: "unrecognized store: server 1 expects server 2 to have store 02000000-"}},
		"the newest membership says": {[]memberAnswer{newAnswer(1, 1, leads, 4, 0, one, two), newAnswer(2, 3, follows, 4, 9, one, three)}, nil},
		"a store is being replaced":  {[]memberAnswer{newAnswer(1, 1, leads, 4, 9, one, two, three), newAnswer(2, 3, follows, 4, 9, one, two, three)}, nil},
		"another store waits":        {[]memberAnswer{newAnswer(1, 1, leads, 4, 9, one, two), notBootstrapped}, nil},
		"a removed one":              {[]memberAnswer{newAnswer(1, 1, leads, 4, 9, one, two), removed}, nil},
		"one does not answer":        {[]memberAnswer{newAnswer(1, 1, leads, 4, 9, one, two), silent}, nil},
	} {
		notes := findConflicts(c.answers)
		require.Len(t, notes, len(c.notes), "%s: %v", name, notes)
		for id, words := range c.notes {
			require.Contains(t, strings.Join(notes[replicaKey{id, raft.DefaultGroup}], "; "), words, name)
		}
	}
}
