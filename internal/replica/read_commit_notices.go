package replica

import (
	"slices"
	"time"

	"github.com/oarlock/oarlock/internal/wire"
	"github.com/oarlock/oarlock/raft"
)

// A follower normally learns of a commit from the next append or heartbeat (design/consensus.md#commit-index). That is
// too slow if a caller on the follower is waiting for the commit. The follower then asks the leader for a separate notice
// of each commit that is not reported in an append (design/server.md#waiting). It asks only while it has uncommitted
// entries, so an idle group sends nothing.

const (
	// commitRequestInterval is how often a follower renews its request for commit notices. A request stays valid on the
	// leader for twice as long.
	commitRequestInterval = time.Second
	// commitNoticeGap is the least time between two notices to a follower. It bounds their cost under load.
	commitNoticeGap = time.Millisecond
)

// commitNotice reports that the entry with this index and term is committed.
type commitNotice struct {
	Index raft.Index `msgpack:"index"`
	Term  raft.Term  `msgpack:"term"`
}

// commitNotices tells followers of a commit before the next heartbeat. It sends the notices on a leader, and receives
// them on a follower.
type commitNotices struct {
	basePart
	listeners []commitListener // the followers that have asked this leader for commit notices

	askedTerm raft.Term     // the term of this follower's latest request
	askedAt   time.Duration // when this follower last asked for commit notices
	latest    commitNotice  // the newest notice received; it may arrive before the entry that it names
}

type commitListener struct {
	member raft.Member // the follower; only ID and Store are set
	until  time.Duration
	told   raft.Index    // the highest commit index that was sent to the follower
	nextAt time.Duration // the earliest time for another notice
}

// wantsCommits reports whether a caller on this server waits for new entries.
func (r *Replica) wantsCommits() bool { return r.applier.Waiting().Any() || r.feed.hasReaders() }

// request asks the leader for notices while a caller on this follower waits for a commit.
func (c *commitNotices) request(now time.Duration) {
	r := c.r
	hasUncommitted := r.commit+1 < r.tail.Next
	if r.leader == 0 || !hasUncommitted {
		return
	}
	callerWaits := r.wantsCommits() || r.reads.waitsAboveCommit() || r.outcomes.isAsked() || r.seals.isAwaited() || r.checks.awaitsCommit()
	if !callerWaits {
		return
	}
	if c.askedTerm == r.term && now < c.askedAt+commitRequestInterval {
		return
	}
	c.askedTerm, c.askedAt = r.term, now
	if leader, ok := r.membership.Member(r.leader); ok {
		r.sendNotice(leader, topicCommitRequest, nil)
	}
}

// receiveRequest registers a follower that has asked for commit notices.
func (c *commitNotices) receiveRequest(now time.Duration, m *raft.Message) {
	if _, member := c.r.membership.Find(m.From, m.FromStore); !member || c.r.role != raft.RoleLeader {
		return
	}
	from := SenderOf(m)
	k := slices.IndexFunc(c.listeners, func(l commitListener) bool { return l.member == from })
	if k < 0 {
		k, c.listeners = len(c.listeners), append(c.listeners, commitListener{member: from})
	}
	c.listeners[k].until = now + 2*commitRequestInterval
}

// turn requests commit notices if this replica is a follower. If it is the leader, turn sends notices for the commits
// that this turn's appends do not report.
func (c *commitNotices) turn(now time.Duration) {
	r := c.r
	if r.role != raft.RoleLeader {
		c.listeners = nil
		c.request(now)
		return
	}
	c.listeners = slices.DeleteFunc(c.listeners, func(l commitListener) bool { return now >= l.until })
	for i := range c.listeners {
		l := &c.listeners[i]
		for k := range r.work.Sends {
			if m := &r.work.Sends[k]; m.Type == raft.MessageAppendRequest && m.To == l.member.ID {
				l.told = max(l.told, m.Commit)
			}
		}
		isDue := now >= l.nextAt || r.answers.awaits(l.member) // The gap would delay every write.
		if l.told < r.commit && isDue {
			l.told, l.nextAt = r.commit, now+commitNoticeGap
			// Sending the current term is safe even if the entry is from an earlier term: the notice then matches no entry, and
			// the follower ignores it.
			r.sendNotice(l.member, topicCommit, commitNotice{Index: r.commit, Term: r.term})
		}
	}
}

// deadline returns when a postponed notice is due.
func (c *commitNotices) deadline() time.Duration {
	at := raft.Never
	for _, l := range c.listeners {
		if l.told < c.r.commit {
			at = min(at, l.nextAt)
		}
	}
	return at
}

// receive keeps the newest notice from a member.
func (c *commitNotices) receive(m *raft.Message, body []byte) error {
	var notice commitNotice
	if err := wire.DecodeClientValue(body, &notice); err != nil {
		return err
	}
	if _, member := c.r.membership.Find(m.From, m.FromStore); member && notice.Index > c.latest.Index {
		c.latest = notice
	}
	return nil
}

// passLatest passes the newest notice to the Node. It runs after the turn's messages.
func (c *commitNotices) passLatest(now time.Duration) {
	if n := c.latest; n.Index > c.r.commit && !c.r.comparison.pending {
		c.r.node.Committed(now, n.Index, n.Term)
	}
}
