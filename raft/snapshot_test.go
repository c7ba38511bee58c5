package raft

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

// logOf returns a log whose entries have these terms.
func logOf(terms ...Term) []entry {
	var entries []entry
	for _, term := range terms {
		entries = append(entries, entry{term: term, kind: KindCommand, body: []byte{byte(len(entries))}})
	}
	return withChainHashes(0, entries)
}

// A follower that cannot restore its snapshot has no use for an older one. It must still respond with its match index.
// Otherwise the leader would repeat the offer forever and send no entries.
func TestFollowerAnswersAnOutdatedSnapshotOfferWithItsMatchIndex(t *testing.T) {
	entries := logOf(1, 1, 1, 1, 1, 1)
	p := startScripted(t, 3, nil, func(d *disk) {
		d.hardState = HardState{Term: 1}
		d.log.replaceFrom(1, entries)
		d.log.compact(2)
		d.snapshot = SnapshotMeta{Group: DefaultGroup, Index: 4, Term: 1, Chain: entries[3].chain, Membership: d.bootstrap.Membership}
		d.commit = 5
	})
	p.h.node.NeedSnapshot(p.now, true)
	p.h.needSnapshot = true
	older := SnapshotMeta{Group: DefaultGroup, Index: 3, Term: 1, Chain: entries[2].chain, Membership: p.h.disk.bootstrap.Membership}
	p.receive(2, Message{Type: MessageSnapshotOffer, Term: 1, Snapshot: older})
	answers := p.takeSentTo(2, MessageAppendResponse)
	require.Len(t, answers, 1)
	require.EqualValues(t, 5, answers[0].Match)
	require.True(t, p.h.node.install.Snapshot.IsZero(), "it is not fetched")

	same := older
	same.Index, same.Chain = 4, entries[3].chain
	p.receive(2, Message{Type: MessageSnapshotOffer, Term: 1, Snapshot: same})
	require.EqualValues(t, 4, p.h.node.install.Snapshot.Index, "one as new as its own is")
}

// A follower that cannot restore its snapshot gets an offer with every heartbeat. It must install the offered snapshot
// only once, however long the restore takes. A second restore would undo the entries applied since the first.
func TestReplacementSnapshotIsInstalledOnlyOnce(t *testing.T) {
	entries := logOf(1, 1, 1, 1, 1, 1)
	meta := SnapshotMeta{Group: DefaultGroup, Index: 4, Term: 1, Chain: entries[3].chain}
	p := startScripted(t, 3, nil, func(d *disk) {
		d.hardState = HardState{Term: 1}
		d.log.replaceFrom(1, entries)
		d.log.compact(2)
		meta.Membership = d.bootstrap.Membership
		d.snapshot, d.commit = meta, 5
	})
	p.h.node.NeedSnapshot(p.now, true)
	p.receive(2, Message{Type: MessageSnapshotOffer, Term: 1, Snapshot: meta})
	require.EqualValues(t, 4, p.h.node.install.Snapshot.Index)
	require.True(t, p.h.node.Installed(p.now, meta))
	p.h.endTurn()
	p.receive(2, Message{Type: MessageSnapshotOffer, Term: 1, Snapshot: meta})
	require.True(t, p.h.node.install.Snapshot.IsZero(), "it is not fetched again")
	require.False(t, p.h.node.Installed(p.now, meta))
}

// If the log passes the snapshot's index during the download, the snapshot is not installed and the log is kept.
func TestFetchedSnapshotIsNotInstalledIfTheLogCaughtUp(t *testing.T) {
	p := startFollower(t, 1, 1)
	entries := logOf(1, 1, 1, 1)
	meta := SnapshotMeta{Group: DefaultGroup, Index: 3, Term: 1, Chain: entries[2].chain, Membership: p.h.disk.bootstrap.Membership}
	p.receive(2, Message{Type: MessageSnapshotOffer, Term: 1, Snapshot: meta})
	require.EqualValues(t, 3, p.h.node.install.Snapshot.Index)
	p.receiveAppend(2, 1, 1, 1, 4, entries[1:]...)
	require.EqualValues(t, 4, p.h.node.commit)
	require.False(t, p.h.node.Installed(p.now, meta))
	p.h.endTurn()
	require.Zero(t, p.h.node.snapshot.Index)
	require.EqualValues(t, 1, p.h.node.terms.first)
	require.EqualValues(t, 5, p.h.node.terms.next)
	require.True(t, p.h.node.install.Snapshot.IsZero())
}

// A snapshot that contradicts committed entries is not installed, even if the server needs a snapshot. The log would
// otherwise end below the commit index.
func TestSnapshotThatContradictsTheCommittedLogIsNotInstalled(t *testing.T) {
	p := startScripted(t, 3, nil, func(d *disk) {
		d.hardState, d.commit = HardState{Term: 2}, 4
		d.log.replaceFrom(1, logOf(1, 1, 1, 1))
	})
	p.h.node.NeedSnapshot(p.now, true)
	p.h.needSnapshot = true
	meta := SnapshotMeta{Group: DefaultGroup, Index: 3, Term: 2, Membership: p.h.disk.bootstrap.Membership}
	p.receive(2, Message{Type: MessageSnapshotOffer, Term: 2, Snapshot: meta})
	require.True(t, p.h.node.install.Snapshot.IsZero())
	require.False(t, p.h.node.Installed(p.now, meta))
	p.h.endTurn()
	require.EqualValues(t, 5, p.h.node.terms.next)
}

// Saving an installed snapshot can take long, and the leader repeats its offer meanwhile. Installing the snapshot again
// would roll the state machine back.
func TestSnapshotThatIsBeingSavedIsNotFetchedAgain(t *testing.T) {
	entries := logOf(1, 1, 1, 1, 1, 1)
	p := startScripted(t, 3, nil, func(d *disk) {
		d.hardState = HardState{Term: 1}
		d.log.replaceFrom(1, entries)
		d.log.compact(2)
		d.snapshot = SnapshotMeta{Group: DefaultGroup, Index: 4, Term: 1, Chain: entries[3].chain, Membership: d.bootstrap.Membership}
		d.commit = 5
	})
	p.h.node.NeedSnapshot(p.now, true)
	p.h.needSnapshot = true
	same := SnapshotMeta{Group: DefaultGroup, Index: 4, Term: 1, Chain: entries[3].chain, Membership: p.h.disk.bootstrap.Membership}
	p.receive(2, Message{Type: MessageSnapshotOffer, Term: 1, Snapshot: same})
	require.EqualValues(t, 4, p.h.node.install.Snapshot.Index)
	require.True(t, p.h.node.Installed(p.now, same))
	p.receive(2, Message{Type: MessageSnapshotOffer, Term: 1, Snapshot: same})
	require.True(t, p.h.node.install.Snapshot.IsZero(), "it is on its way to the machine")

	newer := same
	newer.Index, newer.Chain = 5, entries[4].chain
	p.receive(2, Message{Type: MessageSnapshotOffer, Term: 1, Snapshot: newer})
	require.EqualValues(t, 5, p.h.node.install.Snapshot.Index, "a newer one is")

	p.h.node.InstallFailed(p.now, newer, false)
	// The snapshot file was damaged before the state machine could be restored from it.
	p.h.node.NeedSnapshot(p.now, true)
	p.receive(2, Message{Type: MessageSnapshotOffer, Term: 1, Snapshot: same})
	require.EqualValues(t, 4, p.h.node.install.Snapshot.Index, "and the same again, if it did not help")
}

func TestDelayedOfferDoesNotCancelTheTransferOfANewerSnapshot(t *testing.T) {
	p := startScripted(t, 3, nil, nil)
	older := SnapshotMeta{Group: DefaultGroup, Index: 5, Term: 1, Membership: p.h.disk.bootstrap.Membership}
	newer := older
	newer.Index = 9
	fetches := func(from ServerID, term Term, offered SnapshotMeta) Index {
		p.receive(from, Message{Type: MessageSnapshotOffer, Term: term, Snapshot: offered})
		return p.h.node.install.Snapshot.Index
	}
	require.Equal(t, newer.Index, fetches(2, 1, newer))
	require.Equal(t, newer.Index, fetches(2, 1, older))
	require.Equal(t, older.Index, fetches(3, 2, older), "another leader may have no newer one")
}

// A server cannot serve clients while it restores a snapshot, so another server should be the leader.
func TestServerStartsNoElectionWhileItRestoresASnapshot(t *testing.T) {
	p := startScripted(t, 3, nil, nil)
	n := p.h.node
	n.Restoring()
	p.h.expireElectionTimer()
	p.runFor(10 * time.Second)
	require.Equal(t, RoleFollower, n.role)
	require.Empty(t, p.takeSentTo(2))

	p.receive(2, Message{Type: MessageVoteRequest, Term: 9, LastIndex: n.terms.last(), LastTerm: 9})
	p.receive(2, Message{Type: MessageHeartbeatRequest, Term: 9, Round: 1})
	p.runFor(2 * time.Millisecond)
	require.Len(t, p.takeSentTo(2, MessageVoteResponse, MessageHeartbeatResponse), 2, "it votes and acknowledges as ever")
	p.receive(2, Message{Type: MessageTransferRequest, Term: 9, LastIndex: n.terms.last(), LastTerm: n.terms.lastTerm()})
	require.Equal(t, RoleFollower, n.role, "nor does it take over")

	n.Applied(n.clock.now, n.snapshot.Index, 0, false)
	require.Greater(t, n.election.timeoutAt, n.clock.now, "others may have restored theirs in this moment, too")
	p.h.expireElectionTimer()
	require.Equal(t, RolePreCandidate, n.role)
}

// The same rule applies to a snapshot that was installed from another server.
func TestServerCampaignsOnlyAfterRestoringAnInstalledSnapshot(t *testing.T) {
	p := startScripted(t, 3, nil, nil)
	n := p.h.node
	meta := SnapshotMeta{Group: DefaultGroup, Index: n.terms.last() + 10, Term: 1, Membership: n.membership()}
	p.receive(2, Message{Type: MessageSnapshotOffer, Term: 1, Snapshot: meta})
	require.True(t, n.Installed(n.clock.now, meta))
	require.False(t, n.canCampaign())
	n.Applied(n.clock.now, meta.Index-1, 0, false) // This report is for an entry from before the snapshot.
	require.False(t, n.canCampaign())
	n.Applied(n.clock.now, meta.Index, 0, false)
	require.True(t, n.canCampaign())
}

func TestLeaderWhoseStateMachineCannotBeRestoredStepsDown(t *testing.T) {
	p := startScripted(t, 3, nil, nil)
	p.becomeLeader(2)
	p.h.node.NeedSnapshot(p.h.node.clock.now, true)
	require.Equal(t, RoleFollower, p.h.node.role)
	p.h.expireElectionTimer()
	require.Equal(t, RoleFollower, p.h.node.role)
}

// A learner never campaigns. If it had an entry that the voters lack, it would reject a former leader whose uncommitted
// membership counts it as a voter. The remaining servers might then be unable to elect a leader.
func TestLearnerReceivesOnlyCommittedEntries(t *testing.T) {
	c := startGroup(t, 4, 3, nil)
	h, learner := c.hosts[0], c.hosts[3]
	require.NoError(t, h.changeMembership(changeRequest(newChange(ChangeAddLearner, 4))))
	awaitChangeEnd(t, h)
	c.runUntil(time.Second, "the learner has everything", func() bool { return learner.node.terms.last() == h.node.terms.last() })

	committed := h.node.commit
	c.net.cutLinks[[2]ServerID{1, 2}], c.net.cutLinks[[2]ServerID{1, 3}] = true, true
	_, err := h.propose(1)
	require.NoError(t, err)
	h.endTurn()
	c.runFor(200 * time.Millisecond)
	require.Equal(t, committed+1, h.node.terms.last())
	require.Equal(t, committed, learner.node.terms.last())

	clear(c.net.cutLinks)
	c.runUntil(time.Second, "the learner has the rest", func() bool { return learner.node.commit == committed+1 })
}

// A leader can remove a snapshot just after a member without a state has read its first chunk (simulator seed 7496).
func TestLeaderStopsOfferingAnOlderSnapshotThatItCannotDeliver(t *testing.T) {
	entries := logOf(1, 1, 1, 1)
	older := SnapshotMeta{Group: DefaultGroup, Index: 2, Term: 1, Chain: entries[1].chain, Size: 100}
	p := startScripted(t, 3, func(c *Config) { c.SnapshotsOnDemand = true }, func(d *disk) {
		d.hardState, d.commit = HardState{Term: 1}, 4
		d.log.replaceFrom(1, entries)
		d.snapshot = SnapshotMeta{Group: DefaultGroup, Index: 4, Term: 1, Chain: entries[3].chain, Membership: d.bootstrap.Membership}
	})
	term := p.becomeLeader(2)
	nextOffer := func() Index {
		p.receive(2, Message{Type: MessageHeartbeatResponse, Term: term, Round: p.h.node.leadership.round, WantSnapshot: true})
		offers := p.takeSentTo(2, MessageSnapshotOffer)
		require.Len(t, offers, 1)
		return offers[0].Snapshot.Index
	}
	require.EqualValues(t, 4, nextOffer())
	p.h.node.Fetched(p.now, 2, storeOf(2, 1), older, 10)
	failure := Message{Type: MessageAppendResponse, Term: term, Reject: true, PrevIndex: older.Index, LastIndex: 5}
	p.receive(2, failure)
	require.EqualValues(t, 2, nextOffer(), "an interrupted download is resumed")

	failure.WantSnapshot = true
	p.receive(2, failure)
	require.EqualValues(t, 4, nextOffer(), "a refused download is not")
	p.h.node.Fetched(p.now, 2, storeOf(2, 1), older, 20)
	require.EqualValues(t, 4, nextOffer(), "a late chunk does not revive it")
}

// A witness that restarts during a download asks for a later snapshot, and refuses the earlier one.
func TestWitnessIsOfferedOnlyASnapshotThatItWants(t *testing.T) {
	entries := logOf(1, 1, 1, 1)
	older := SnapshotMeta{Group: DefaultGroup, Index: 2, Term: 1, Chain: entries[1].chain, Size: 100}
	p := startScripted(t, 3, nil, func(d *disk) {
		d.hardState, d.commit = HardState{Term: 1}, 4
		d.log.replaceFrom(1, entries)
		d.snapshot = SnapshotMeta{Group: DefaultGroup, Index: 4, Term: 1, Chain: entries[3].chain, Membership: d.bootstrap.Membership}
	})
	term := p.becomeLeader(2)
	offerFor := func(wanted Index) Index {
		p.receive(2, Message{Type: MessageHeartbeatResponse, Term: term, Round: p.h.node.leadership.round, FromWitness: true, HintIndex: wanted})
		offers := p.takeSentTo(2, MessageSnapshotOffer)
		require.Len(t, offers, 1)
		return offers[0].Snapshot.Index
	}
	p.h.node.Fetched(p.now, 2, storeOf(2, 1), older, 10)
	require.EqualValues(t, 2, offerFor(2), "a download continues")
	require.EqualValues(t, 4, offerFor(3))
}

// Only heartbeat responses carry the request for a snapshot, so the acknowledgement of a stream arrives while it still stands.
func TestMemberThatHasInstalledAStreamGetsNoSecondOne(t *testing.T) {
	entries := logOf(1, 1, 1, 1)
	p := startScripted(t, 3, func(c *Config) { c.SnapshotsOnDemand = true }, func(d *disk) {
		d.hardState, d.commit = HardState{Term: 1}, 4
		d.log.replaceFrom(1, entries)
		d.snapshot = SnapshotMeta{Group: DefaultGroup, Index: 4, Term: 1, Chain: entries[3].chain, Membership: d.bootstrap.Membership}.AsSyncPoint()
	})
	term, n := p.becomeLeader(3), p.h.node
	respond := func(from ServerID, m Message) []StreamDemand {
		m.Term, m.Round = term, n.leadership.round
		m.SetAcceptsStreams(true)
		p.receive(from, m)
		return n.StreamDemands(nil, p.now, time.Minute)
	}
	p.h.compactTo(4)
	respond(2, Message{Type: MessageAppendResponse, Reject: true, PrevIndex: 4})
	demands := respond(2, Message{Type: MessageHeartbeatResponse, WantSnapshot: true})
	require.Len(t, demands, 1)
	require.Equal(t, ProgressSnapshot, n.leadership.progressOf(2, storeOf(2, 1)).state)

	stream := SnapshotMeta{Group: DefaultGroup, Index: 5, Term: term}.AsStream(1)
	n.OfferStream(p.now, demands[0].Member, stream)
	n.Fetched(p.now, 2, storeOf(2, 1), stream, stream.Size)
	require.Empty(t, respond(2, Message{Type: MessageAppendResponse, Match: 5, LastIndex: 5}))

	again := Message{Type: MessageHeartbeatResponse, Match: 5, LastIndex: 5, LastTerm: term, WantSnapshot: true}
	require.Len(t, respond(2, again), 1, "a member that still lacks its state gets a stream")
}
