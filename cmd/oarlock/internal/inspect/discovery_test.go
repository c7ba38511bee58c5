package inspect

import (
	"cmp"
	"errors"
	"fmt"
	"slices"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock/internal/remote"
	"github.com/oarlock/oarlock/internal/wire"
	"github.com/oarlock/oarlock/raft"
)

// answerOn returns the answer of one of two servers on a host. It knows itself at the host "original", and its peer at peerHost.
func answerOn(host string, id raft.ServerID, peerHost string) remote.Answer {
	address := fmt.Sprint(host, ":", id)
	a := remote.Answer{Address: address, PeerAddress: address, Server: id, Status: newAnswer(id, byte(id), raft.RoleFollower, 1, 1).Status}
	a.Status.Groups[0].History = "shared"
	a.Members = []wire.ClientAddress{
		{ID: uint64(id), Address: fmt.Sprint("original:", id)}, {ID: uint64(3 - id), Address: fmt.Sprint(peerHost, ":", 3-id)},
	}
	return a
}

func discovered(given remote.Answer, others ...remote.Answer) *Discovery {
	d := &Discovery{given: []remote.Answer{given}, answers: []remote.Answer{given}}
	for _, a := range others {
		d.add(a)
	}
	return d
}

func TestDiscoveryNeverMixesCopiesAndOriginals(t *testing.T) {
	t.Parallel()
	one, two := answerOn("original", 1, "original"), answerOn("original", 2, "original")
	requireMembersOn := func(host string, d *Discovery) {
		members, err := d.OwnMembers()
		require.NoError(t, err)
		require.Len(t, members, 2)
		for _, m := range members {
			require.Equal(t, fmt.Sprint(host, ":", m.ID), m.Address)
			require.Empty(t, m.ClientAddress)
		}
	}
	requireMembersOn("copy", discovered(answerOn("copy", 1, "copy"), one, answerOn("copy", 2, "copy"), two))

	balanced := one
	balanced.Address = "balancer:1"
	requireMembersOn("original", discovered(balanced, one, two))

	_, err := discovered(answerOn("copy", 1, "original"), one, two).OwnMembers()
	require.ErrorContains(t, err, "server 2 at original:2 works with the one at original:1")
}

func TestStatusIsCreditedToTheServerThatSentIt(t *testing.T) {
	t.Parallel()
	voters := []raft.Member{{ID: 1, Store: raft.StoreID{1}}, {ID: 2, Store: raft.StoreID{2}}}
	second := newAnswer(2, 2, raft.RoleLeader, 1, 1, voters...)
	balanced := second
	balanced.ID = 1
	for _, direct := range [][]Answer{nil, {second}, {{ID: 2, Err: errors.New("unreachable")}}} {
		answers := creditAnswers(append([]Answer{balanced}, direct...))
		require.Len(t, answers, 2)
		require.EqualError(t, answers[0].Err, "server 2 answers at this address")
		require.Equal(t, second, answers[1])
		require.Empty(t, FindConflicts(answers))
	}
}

func TestStatusOfAnotherHistoryStaysAtItsAddress(t *testing.T) {
	t.Parallel()
	own, stray := newAnswer(1, 1, raft.RoleLeader, 1, 1), newAnswer(1, 9, raft.RoleLeader, 1, 1)
	own.Status.Groups[0].History, stray.Status.Groups[0].History, stray.ID = "own", "other", 3
	answers := creditAnswers([]Answer{own, stray})
	require.Equal(t, []Answer{own, stray}, answers)
	require.Len(t, FindConflicts(answers), 2)
}

func TestNamesakeAtOneAddressHidesNoGivenServer(t *testing.T) {
	t.Parallel()
	answer := func(history string, id raft.ServerID) remote.Answer {
		a := answerOn(history, id, history)
		a.Status.Groups[0].History, a.Members = history, nil
		for member := range uint64(3) {
			a.Members = append(a.Members, wire.ClientAddress{ID: member + 1, Address: fmt.Sprint(history, ":", member+1)})
		}
		return a
	}
	for namesake, third := range map[raft.ServerID]string{3: "demo:3", 1: "live:3"} {
		for position := range 3 {
			given := slices.Insert([]remote.Answer{answer("live", 1), answer("live", 2)}, position, answer("demo", namesake))
			d := &Discovery{given: given, answers: append(slices.Clone(given), answer("demo", 2))}
			var addresses []string
			for _, m := range d.Members() {
				addresses = append(addresses, cmp.Or(m.ClientAddress, m.Address))
			}
			require.Equal(t, []string{"live:1", "live:2", third}, addresses)
			require.Contains(t, d.Source().Address, "live")
		}
	}
}
