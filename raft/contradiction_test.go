package raft

import (
	"testing"

	"github.com/stretchr/testify/require"
)

func TestOnlyAMessageThatNoLeaderCouldSendIsAContradiction(t *testing.T) {
	appendAfter := func(term Term, index Index, prevTerm Term) Message {
		return Message{Type: MessageAppendRequest, Term: term, PrevIndex: index, PrevTerm: prevTerm, First: index + 1, Next: index + 1}
	}
	for name, c := range map[string]struct {
		m    Message
		want Index
	}{
		"the same committed entry":           {appendAfter(4, 4, 3), 0},
		"another committed entry":            {appendAfter(4, 4, 2), 4},
		"the same from a deposed leader":     {appendAfter(2, 4, 2), 0},
		"another uncommitted entry":          {appendAfter(4, 6, 4), 0},
		"an older term after the commit":     {appendAfter(4, 9, 2), 5},
		"a possible compacted entry":         {appendAfter(4, 1, 1), 0},
		"a compacted entry of a later term":  {appendAfter(4, 1, 4), 1},
		"a malformed append":                 {appendAfter(4, 4, 5), 0},
		"a heartbeat":                        {Message{Type: MessageHeartbeatRequest, Term: 4, Commit: 5, PrevIndex: 5, PrevTerm: 4}, 5},
		"a late read index":                  {Message{Type: MessageReadIndexResponse, Term: 1, Commit: 2}, 0},
		"a read index of the other history":  {Message{Type: MessageReadIndexResponse, Term: 4, Commit: 4}, 4},
		"a read index after the known terms": {Message{Type: MessageReadIndexResponse, Term: 4, Commit: 6}, 0},
	} {
		entries := logOf(1, 1, 1, 3, 3, 3)
		p := startScripted(t, 3, nil, func(d *disk) {
			d.hardState, d.commit = HardState{Term: 3}, 5
			d.log.replaceFrom(1, entries)
			d.log.compact(2)
			d.snapshot = SnapshotMeta{Group: DefaultGroup, Index: 2, Term: 1, Chain: entries[1].chain, Membership: d.bootstrap.Membership}
		})
		c.m.Group, c.m.From, c.m.To = DefaultGroup, 2, 1
		require.Equal(t, c.want, p.h.node.Contradiction(&c.m), name)
		if c.want != 0 {
			p.receive(2, c.m)
			require.EqualValues(t, 3, p.h.node.hardState.Term, "%s has an effect", name)
		}
	}
}

func TestFollowerUsesNoReadIndexOfAnotherHistory(t *testing.T) {
	p := startScripted(t, 3, nil, func(d *disk) {
		d.hardState, d.commit = HardState{Term: 2}, 4
		d.log.replaceFrom(1, logOf(1, 1, 1, 1))
	})
	p.receive(2, Message{Type: MessageHeartbeatRequest, Term: 2, Round: 1})
	require.NoError(t, p.h.read(1))
	p.h.endTurn()
	question := p.takeSentTo(2, MessageReadIndexRequest)[0]
	p.receive(2, Message{Type: MessageReadIndexResponse, Term: 2, Round: question.Round, Run: question.Run, Commit: 3})
	require.Empty(t, p.takeReadResults())
}
