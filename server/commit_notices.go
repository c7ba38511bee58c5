package server

import (
	"slices"
	"time"

	"github.com/oarlock/oarlock/internal/wire"
	"github.com/oarlock/oarlock/raft"
)

// A follower normally learns of a commit from the next append or heartbeat (decision 15). That is too late for a caller
// who waits there. Such a follower asks the leader for a notice of each commit that no append carries (decision 72).
// It asks only while it has uncommitted entries, so an idle group sends nothing.

const (
	// A follower repeats its request after commitRequestInterval. The leader honours it for twice as long.
	commitRequestInterval = time.Second
	// commitNoticeGap is the least time between two notices to a follower. It bounds their cost under load.
	commitNoticeGap = time.Millisecond
)

// commitNotice reports that the entry with this index and term is committed.
type commitNotice struct {
	Index raft.Index `msgpack:"index"`
	Term  raft.Term  `msgpack:"term"`
}

// commitNoticeState is the state of both sides.
type commitNoticeState struct {
	listeners []commitListener // the followers that have asked this leader

	askedTerm raft.Term     // the term of this follower's latest request
	askedAt   time.Duration // and its time
	latest    commitNotice  // the newest notice, which may have overtaken its entry
}

type commitListener struct {
	member raft.Member // ID and Store
	until  time.Duration
	told   raft.Index    // the highest commit index that was sent to it
	nextAt time.Duration // the earliest time for another notice
}

// wantsCommits reports whether a caller on this server waits for new entries.
func (r *replica) wantsCommits() bool { return r.applier.Waiting().Any() || r.hasFeedReaders() }

// hasReadAboveCommit reports whether a read waits for an entry that this server does not know to be committed. The round
// that confirms a read reports only the commits that the follower had acknowledged when it began.
func (r *replica) hasReadAboveCommit() bool {
	return slices.ContainsFunc(r.confirmedReads, func(b readBatch) bool { return b.index > r.commit })
}

// requestCommitNotices runs on a follower at the end of each turn.
func (r *replica) requestCommitNotices(now time.Duration) {
	c := &r.commitNotices
	if r.leader == 0 || r.commit+1 >= r.tail.Next || !r.wantsCommits() && !r.hasReadAboveCommit() {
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

// receiveCommitRequest registers a follower.
func (r *replica) receiveCommitRequest(now time.Duration, m *raft.Message) {
	if _, member := r.membership.Find(m.From, m.FromStore); !member || r.role != raft.RoleLeader {
		return
	}
	c, from := &r.commitNotices, senderOf(m)
	k := slices.IndexFunc(c.listeners, func(l commitListener) bool { return l.member == from })
	if k < 0 {
		k, c.listeners = len(c.listeners), append(c.listeners, commitListener{member: from})
	}
	c.listeners[k].until = now + 2*commitRequestInterval
}

// exchangeCommitNotices runs at the end of each turn, after the turn's appends have been added to its work.
func (r *replica) exchangeCommitNotices(now time.Duration) {
	c := &r.commitNotices
	if r.role != raft.RoleLeader {
		c.listeners = nil
		r.requestCommitNotices(now)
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
		if l.told < r.commit && now >= l.nextAt {
			l.told, l.nextAt = r.commit, now+commitNoticeGap
			// If the entry is from an earlier term, no log has it with this term, and the notice has no effect.
			r.sendNotice(l.member, topicCommit, commitNotice{Index: r.commit, Term: r.term})
		}
	}
}

// commitNoticeDeadline returns when a postponed notice is due.
func (r *replica) commitNoticeDeadline() time.Duration {
	at := raft.Never
	for _, l := range r.commitNotices.listeners {
		if l.told < r.commit {
			at = min(at, l.nextAt)
		}
	}
	return at
}

// receiveCommitNotice keeps the newest notice from a member.
func (r *replica) receiveCommitNotice(m *raft.Message, body []byte) error {
	var notice commitNotice
	if err := wire.DecodeClientValue(body, &notice); err != nil {
		return err
	}
	if _, member := r.membership.Find(m.From, m.FromStore); member && notice.Index > r.commitNotices.latest.Index {
		r.commitNotices.latest = notice
	}
	return nil
}

// applyCommitNotice passes the newest notice to the Node. It runs after the turn's messages.
func (r *replica) applyCommitNotice(now time.Duration) {
	if n := r.commitNotices.latest; n.Index > r.commit {
		r.node.Committed(now, n.Index, n.Term)
	}
}
