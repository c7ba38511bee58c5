package inspect

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"time"

	"github.com/oarlock/oarlock/client"
	"github.com/oarlock/oarlock/internal/remote"
	"github.com/oarlock/oarlock/internal/system/clock"
	"github.com/oarlock/oarlock/internal/system/progress"
	"github.com/oarlock/oarlock/internal/text/units"
	"github.com/oarlock/oarlock/raft"
)

// LeaderReport holds the membership and the status as reported by the leader.
type LeaderReport struct {
	Members raft.MembershipAt
	Status  client.Status
	Group   client.GroupStatus
	// recentSilence is the time between AskLeader's since argument and this report. A member that has been silent for
	// longer counts as unreachable.
	recentSilence time.Duration
	fromList      bool // the leader was started from a list, so no file need have all members
}

var errNoLongerLeader = errors.New("the server is no longer the leader")

// AskLeader finds the leader and asks it for the members, which confirms its leadership. If that fails, it returns the
// other members' answers with the error. If since is not zero, AskLeader waits until every member has answered the
// leader after that moment, so that a server which has just died is not reported as running.
//
// It waits up to waitMax for a leader, and until the deadline of ctx for the members from a slow one. If waitMax is 0, it
// makes one short attempt, for a caller that reports each failure and tries again.
func (c Cluster) AskLeader(ctx context.Context, group raft.GroupID, waitMax time.Duration, since time.Time) (at LeaderReport, o *LeaderSearch, err error) {
	for began, extended := time.Now(), false; ; {
		if o, err = c.FindLeader(ctx, group, waitMax-time.Since(began)); err != nil {
			return at, o, err
		}
		attempt, cancel := c.limitAttempt(ctx, group, o.Leader, waitMax)
		at, err = c.queryLeader(attempt, group, o.Leader, since)
		cancel()
		if err == nil {
			return at, o, nil
		}
		if errors.Is(err, errNoLongerLeader) && !extended { // The old leader's slow answer may have used up the time for its successor.
			began, extended = time.Now(), true
		}
		if time.Since(began) >= waitMax || ctx.Err() != nil {
			return at, o, fmt.Errorf("server %d reports itself as leader but did not confirm it: %w", o.Leader.ID, err)
		}
		clock.Sleep(ctx, retryPause)
	}
}

// ListMembers is like AskLeader, but does not wait for a state machine that hangs: the leader confirms its members only after
// it has executed its log. The report then comes from the leader's status, and has Group.ApplyHung set.
func (c Cluster) ListMembers(ctx context.Context, group raft.GroupID, waitMax time.Duration) (LeaderReport, *LeaderSearch, error) {
	since := time.Now()
	ctx, cancel := context.WithCancel(ctx)
	var fromStatus *LeaderReport
	var watcher sync.WaitGroup
	watcher.Go(func() {
		for fromStatus == nil && clock.Sleep(ctx, StatusTimeout) {
			fromStatus = c.askHungLeader(group, since)
		}
		cancel()
	})
	at, search, err := c.AskLeader(ctx, group, waitMax, since)
	cancel()
	watcher.Wait()
	if err != nil && fromStatus != nil {
		return *fromStatus, search, nil
	}
	return at, search, err
}

// askHungLeader returns the report of a leader whose state machine hangs, or nil. The leader's membership must be committed,
// and a majority must have answered the leader after since, because a deposed one may have an old membership.
func (c Cluster) askHungLeader(group raft.GroupID, since time.Time) *LeaderReport {
	silenceMax := time.Since(since)
	leader := c.SearchLeader(group).Leader
	if leader == nil {
		return nil
	}
	g, _ := leader.Group(group)
	at := &LeaderReport{Members: g.Membership, Status: leader.Status, Group: g, recentSilence: silenceMax, fromList: leader.FromList}
	hasMajority := func(voters []raft.Member) bool {
		count := 0
		for _, m := range voters {
			if p, known := at.progress(m); m.Store == at.Status.Store || known && p.Silent < silenceMax {
				count++
			}
		}
		return count > len(voters)/2
	}
	m := g.Membership.Membership
	isConfirmed := g.Membership.Index <= g.Commit && hasMajority(m.Voters) && (!m.Joint() || hasMajority(m.Outgoing))
	if !g.ApplyHung || !isConfirmed {
		return nil
	}
	return at
}

// limitAttempt limits the time in which a leader must confirm its leadership.
func (c Cluster) limitAttempt(ctx context.Context, group raft.GroupID, leader *Answer, waitMax time.Duration) (context.Context, context.CancelFunc) {
	limit := c.ElectionTimeout(*leader) + StatusTimeout + leader.distanceAllowance()
	if waitMax == 0 {
		return context.WithTimeout(ctx, limit)
	}
	servers := remote.Group{Dialer: c.Dialer, ID: group, Addresses: func() []string { return []string{leader.Address} }}
	ctx, cancel := servers.LimitStep(ctx, limit)
	return progress.Mute(ctx), cancel // The limit already allows for new connections, so they must not restart it.
}

func (c Cluster) queryLeader(ctx context.Context, group raft.GroupID, leader *Answer, since time.Time) (at LeaderReport, err error) {
	cl, err := client.New(client.Options{Dial: c.Dialer.Dial, Cluster: c.Dialer.Cluster, Servers: []string{leader.Address}, Group: group, Sessionless: true})
	if err != nil {
		return at, err
	}
	defer cl.Close() //nolint:errcheck // The client has no session to close.
	at.fromList = leader.FromList
	electionTimeout := c.ElectionTimeout(*leader)
	for began := time.Now(); ; clock.Sleep(ctx, c.Config.Timing.HeartbeatInterval/2) {
		// Request the members before the status. The status reflects the leader's last turn, and Members forces a new turn,
		// so the status is newer than the time recorded here.
		asked := time.Now()
		if at.Members, err = cl.Members(ctx); err != nil {
			return at, err
		}
		if at.Status, err = cl.Status(ctx); err != nil {
			return at, err
		}
		if at.Group, _ = FindGroup(at.Status, group); at.Group.Role != raft.RoleLeader.String() {
			return at, errNoLongerLeader
		}
		at.recentSilence = asked.Sub(since)
		// A live follower answers every heartbeat, so waiting for one election timeout is enough.
		if since.IsZero() || at.allReachable() || asked.Sub(began) >= electionTimeout {
			return at, nil
		}
	}
}

// progress returns the leader's replication progress for another member.
func (at *LeaderReport) progress(m raft.Member) (client.Progress, bool) {
	i := slices.IndexFunc(at.Group.Progress, func(p client.Progress) bool { return p.ID == m.ID && p.Store == m.Store })
	if i < 0 {
		return client.Progress{}, false
	}
	return at.Group.Progress[i], true
}

// allReachable reports whether every other member has answered the leader within recentSilence.
func (at *LeaderReport) allReachable() bool {
	return !slices.ContainsFunc(at.Members.Membership.Members(), func(m raft.Member) bool {
		p, known := at.progress(m)
		return known && p.Silent > at.recentSilence
	})
}

// Follows reports whether the leader is in contact with another member, and sends it entries.
func (at *LeaderReport) Follows(m raft.Member) bool {
	p, known := at.progress(m)
	isHeard := known && p.Silent != raft.Never && p.Silent <= at.recentSilence
	return !at.isLeader(m) && isHeard && p.State != raft.ProgressSnapshot.String()
}

func (at *LeaderReport) isLeader(m raft.Member) bool {
	return m.ID == at.Status.Server && m.Store == at.Status.Store
}

// DescribeMember returns a member's state as the leader sees it.
func (at *LeaderReport) DescribeMember(m raft.Member) string {
	if at.isLeader(m) {
		return at.Group.Role
	}
	p, known := at.progress(m)
	behind := at.Group.Next - 1 - min(p.Match, at.Group.Next-1)
	switch {
	case !known:
		return "unknown to the leader"
	case p.Silent == raft.Never:
		return "not reached by this leader"
	case p.Silent > at.recentSilence:
		return fmt.Sprintf("unreachable for %v", units.RoundDuration(p.Silent))
	case p.State == raft.ProgressSnapshot.String():
		return "receives a snapshot"
	case p.Match == 0: // Show no lag: it would be meaningless in a restored group, whose log does not begin at 1.
		return "follows, has not acknowledged an entry yet"
	case behind > 0:
		return fmt.Sprintf("follows, %d entries behind", behind)
	case p.Executing:
		return fmt.Sprintf("follows, is executing its log: entry %d of %d", p.Applied, at.Group.Commit)
	}
	return "follows"
}
