package server_test

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock/raft"
	"github.com/oarlock/oarlock/server"
	"github.com/oarlock/oarlock/statemachine"
)

// newBusyCluster returns a cluster in which the command or query "call" takes the given time.
func newBusyCluster(t *testing.T, each time.Duration) *cluster {
	c := newCluster(t, 3, func(c *cluster) {
		c.machine = func(*member) statemachine.StateMachine { return &reentrant{call: func() { time.Sleep(each) }} }
	}).start()
	c.propose("first")
	return c
}

func TestCommandsPassALongRunOfQueries(t *testing.T) {
	for _, consistency := range []server.Consistency{{}, {Level: server.Stale}} {
		inBubble(t, func(t *testing.T) {
			c := newBusyCluster(t, electionTimeoutMax/50)
			leader, answers := c.leader(), make(resultChannel, 500)
			term := leader.status().Term
			for range cap(answers) {
				leader.server.SubmitQuery(group, []byte("call"), answers, consistency)
			}
			for range 10 {
				c.propose("passes")
			}
			require.Less(t, len(answers), cap(answers)/2)
			for range cap(answers) {
				require.NoError(t, (<-answers).err)
			}
			require.Equal(t, term, leader.status().Term)
		})
	}
}

// After slow commands, the queries get a slice of several election timeouts.
func TestLeaderThatFinishesQueriesIsNotHung(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		c := newBusyCluster(t, electionTimeoutMax/10)
		leader, answers := c.leader(), make(resultChannel, 240)
		term := leader.status().Term
		for range 200 {
			leader.server.SubmitLocal(group, []byte("call"), answers)
		}
		for range 40 {
			leader.server.Submit(server.Proposal{Group: group, Kind: raft.KindCommand, Command: []byte("call")}, answers)
		}
		for len(answers) < cap(answers) {
			c.propose("waits")
			time.Sleep(electionTimeoutMax / 10)
		}
		require.Equal(t, term, leader.status().Term)
	})
}
