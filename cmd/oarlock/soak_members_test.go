package main

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock/client"
	"github.com/oarlock/oarlock/config"
	"github.com/oarlock/oarlock/raft"
)

// soakMembersMax and soakMembersMin limit the number of members.
const (
	soakMembersMax = 5
	soakMembersMin = 3
)

// soakMembers are the admin operations: changes of members, addresses and leadership.
var soakMembers = []soakKind{
	{name: "add or remove a server", inject: func(s *soak, f soakFault) func() {
		if len(s.members) == soakMembersMin || len(s.members) < soakMembersMax && f.random < 0.5 {
			s.addServer()
		} else {
			id, _ := s.chooseServers(f)
			s.removeServer(id)
		}
		return nil
	}},
	{name: "replace a server whose disk is gone", inject: func(s *soak, f soakFault) func() {
		id, _ := s.chooseServers(f)
		s.addNote("server %d", id)
		s.nodes[id].kill()
		require.NoError(s.t, os.RemoveAll(s.dataDir(id)))
		s.join(id)
		s.start(id)
		s.retryChange(raft.Change{Kind: raft.ChangeReplace, Member: s.asMember(id)})
		return nil
	}},
	{name: "move a server to another address", inject: func(s *soak, f soakFault) func() {
		id, _ := s.chooseServers(f)
		code := s.nodes[id].terminate()
		require.Zero(s.t, code)
		s.changeAddress(id)
		s.addNote("server %d to %s", id, s.member(id).Address)
		s.writeConfig()
		s.start(id)
		s.retryChange(raft.Change{Kind: raft.ChangeAddress, Member: s.asMember(id)})
		return nil
	}},
	{name: "move all servers to other addresses at once", inject: func(s *soak, _ soakFault) func() {
		for _, id := range s.members {
			code := s.nodes[id].terminate()
			require.Zero(s.t, code)
		}
		for _, id := range s.members {
			s.net.keepAddresses(id) // simulate a DNS name that follows the server
			s.changeAddress(id)
		}
		s.writeConfig()
		return func() {
			for _, id := range s.members {
				s.start(id)
			}
			s.afterHealing = func() { // the membership still has the old addresses
				for _, id := range s.members {
					s.retryChange(raft.Change{Kind: raft.ChangeAddress, Member: s.asMember(id)})
				}
			}
		}
	}},
	{name: "move leadership", inject: func(s *soak, f soakFault) func() {
		_, to := s.chooseServers(soakFault{hitsLeader: true, other: f.other})
		s.addNote("to server %d", to)
		ctx, cancel := context.WithTimeout(s.t.Context(), testTimeout)
		defer cancel()
		// A transfer may time out. The old leader then stays leader, which is fine.
		err := s.withAdminClient(func(cl *client.Client) error { return cl.TransferLeadership(ctx, to) })
		if !errors.Is(err, client.ErrTransferFailed) {
			require.NoError(s.t, err)
		}
		return nil
	}},
	{name: "kill the leader in a change", inject: (*soak).killLeaderDuringChange},
}

// placeServer returns a member with new ports, and opens a proxy in front of them.
func (s *soak) placeServer(id raft.ServerID) config.Member {
	s.t.Helper()
	port := testPorts(s.t, 3)
	at := func(n int) string { return fmt.Sprintf("127.0.0.1:%d", port+n) }
	s.net.openProxy(s.t, id, at(0), at(1), at(2))
	data := filepath.Join("data", formatID(id))
	return config.Member{ID: id, Address: at(0), Listen: at(1), ClientAddress: at(2), Data: data}
}

// changeAddress gives an existing server new ports in the configuration.
func (s *soak) changeAddress(id raft.ServerID) {
	s.t.Helper()
	i := slices.IndexFunc(s.conf.Members, func(m config.Member) bool { return m.ID == id })
	m := s.placeServer(id)
	m.Founder = s.conf.Members[i].Founder
	s.conf.Members[i] = m
}

// writeConfig writes the configuration to a new file. Servers that start from now on read that file.
func (s *soak) writeConfig() {
	s.t.Helper()
	s.configFileCount++
	s.path = filepath.Join(filepath.Dir(s.path), fmt.Sprintf("cluster-%d.toml", s.configFileCount))
	require.NoError(s.t, s.conf.Write(s.path))
}

// startNewServer starts a server that is not a member yet, and returns the change that adds it.
func (s *soak) startNewServer() raft.Change {
	s.t.Helper()
	id := s.nextID
	s.nextID++
	s.conf.Members = append(s.conf.Members, s.placeServer(id))
	s.writeConfig()
	s.join(id)
	s.start(id)
	return raft.Change{Kind: raft.ChangeAddVoter, Member: s.asMember(id)}
}

func (s *soak) addServer() {
	s.t.Helper()
	c := s.startNewServer()
	s.addNote("add server %d", c.Member.ID)
	s.retryChange(c)
	s.members = append(s.members, c.Member.ID)
}

func (s *soak) removeServer(id raft.ServerID) {
	s.t.Helper()
	s.addNote("remove server %d", id)
	s.retryChange(raft.Change{Kind: raft.ChangeRemove, Member: raft.Member{ID: id}})
	eventually(s.t, "it knows", func() error {
		if g, err := s.group(id); err != nil || !g.Removed {
			return fmt.Errorf("%+v, %w", g, err)
		}
		return nil
	})
	code := s.nodes[id].terminate()
	require.Zero(s.t, code)
	s.discardServer(id)
}

// discardServer deletes a removed server's data, and takes the server out of the configuration.
func (s *soak) discardServer(id raft.ServerID) {
	s.t.Helper()
	require.NoError(s.t, os.RemoveAll(s.dataDir(id)))
	delete(s.nodes, id)
	s.net.close(id)
	s.members = s.membersExcept(id)
	s.conf.Members = slices.DeleteFunc(s.conf.Members, func(m config.Member) bool { return m.ID == id })
	s.writeConfig()
}

// requestChange makes one attempt at a membership change.
func (s *soak) requestChange(changes ...raft.Change) error {
	if s.shards > 0 {
		return s.changeWithShards(changes)
	}
	return s.withAdminClient(func(cl *client.Client) error { return s.changeMembership(cl, changes...) })
}

// retryChange repeats a membership change until it succeeds. The leader may refuse at first, because a server that has
// just died still counts as reachable.
func (s *soak) retryChange(changes ...raft.Change) {
	s.t.Helper()
	eventually(s.t, fmt.Sprintf("the change is made: %v", changes), func() error { return s.requestChange(changes...) })
}

// killLeaderDuringChange kills the leader at a random moment of a membership change.
func (s *soak) killLeaderDuringChange(f soakFault) func() {
	victim := s.awaitLeader()
	var c raft.Change
	grown := len(s.members) < soakMembersMax
	if grown {
		c = s.startNewServer()
	} else {
		id, _ := s.chooseServers(f)
		c = raft.Change{Kind: raft.ChangeRemove, Member: raft.Member{ID: id}}
	}
	s.addNote("server %d, in: %s server %d", victim, c.Kind, c.Member.ID)
	done := make(chan error, 1)
	go func() { done <- s.requestChange(c) }()
	sleep(s.t.Context(), time.Duration(f.random*float64(300*time.Millisecond)))
	s.nodes[victim].kill()
	s.start(victim)
	// Whatever the first attempt returned, repeating the request must complete the change.
	if err := <-done; err != nil {
		s.addNote("not made at once: %v", err)
	}
	s.retryChange(c)
	if grown {
		s.members = append(s.members, c.Member.ID)
		return nil
	}
	s.nodes[c.Member.ID].kill()
	s.discardServer(c.Member.ID)
	return nil
}
