// Package inspect asks the servers of a configuration for their status, and draws conclusions from the answers: which
// server leads a group, whether servers are ready after a restart, and what is wrong with the groups and shards. It
// changes nothing and prints nothing.
package inspect

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"iter"
	"maps"
	"slices"
	"time"

	"github.com/oarlock/oarlock/client"
	"github.com/oarlock/oarlock/config"
	"github.com/oarlock/oarlock/internal/remote"
	"github.com/oarlock/oarlock/internal/text/shell"
	"github.com/oarlock/oarlock/raft"
)

// Cluster holds what is needed to connect to the servers of a configuration.
type Cluster struct {
	Config *config.Config
	Dialer remote.Dialer
	// AwaitsLookups lets a slow lookup of a host name extend a timeout. Set it only if the user's timeout allows for that.
	AwaitsLookups bool
	// Limit is the user's timeout, or 0. A server that keeps making progress is awaited for at most this long.
	Limit time.Duration
	// StartAdvice returns advice on how to start the servers that do not answer, for error messages.
	StartAdvice func() string
}

// TargetArgs returns the command-line arguments that select this cluster and a group, for use in suggested commands.
// chosen reports whether the user has named that group.
func (c Cluster) TargetArgs(group raft.GroupID, chosen bool) string {
	if !chosen && group == raft.DefaultGroup {
		return shell.Word(c.Config.Path())
	}
	return fmt.Sprintf("%s --group %d", shell.Word(c.Config.Path()), group)
}

// retryPause is the delay before a command repeats a request that has failed temporarily.
const retryPause = 100 * time.Millisecond

// StatusTimeout is how long a command waits for a member whose status makes no progress.
const StatusTimeout = 2 * time.Second

// Answer is one member's response to a status request, or the error of that request.
type Answer struct {
	ID      raft.ServerID
	Address string
	Status  client.Status
	Err     error
	Waiting bool // the server has no store yet, and waits for the other servers of its list
	// FromList is true if the server was started from a list of members.
	FromList bool

	ClockAhead, Took time.Duration // as in remote.Answer
}

// Group returns the status of one group. ok is false if the server has not reported it.
func (a *Answer) Group(id raft.GroupID) (_ client.GroupStatus, ok bool) {
	if a.Err != nil {
		return client.GroupStatus{}, false
	}
	return FindGroup(a.Status, id)
}

// distanceAllowance returns the time that the network adds to a new connection and a few requests to this server.
func (a *Answer) distanceAllowance() time.Duration { return 4 * a.Took }

func (a *Answer) isLeader(group raft.GroupID) bool {
	g, ok := a.Group(group)
	return ok && g.Role == raft.RoleLeader.String()
}

// FindGroup returns one group's part of a server's status. ok is false if the server has not opened the group.
func FindGroup(s client.Status, id raft.GroupID) (client.GroupStatus, bool) {
	for _, g := range s.Groups {
		if g.Group == id {
			return g, true
		}
	}
	return client.GroupStatus{}, false
}

// ElectionTimeout returns the longest election timeout in force, which slow disks or links raise above the configured one.
func (c Cluster) ElectionTimeout(answers ...Answer) time.Duration {
	longest := c.Config.Timing.ElectionTimeoutMax
	for _, a := range answers {
		for i := range a.Status.Groups {
			longest = max(longest, a.Status.Groups[i].RaisedTimeout)
		}
	}
	return longest
}

// memberSurvey is a survey of servers whose ids the command knows.
type memberSurvey struct {
	remote.Survey
	members map[raft.ServerID]string
}

// newMemberSurvey prepares a status request to the given members. It covers one group, or all groups if group is 0.
func (c Cluster) newMemberSurvey(addresses map[raft.ServerID]string, group raft.GroupID, timeout time.Duration) *memberSurvey {
	s := &memberSurvey{members: addresses}
	s.Question, s.Addresses = c.question(group, timeout), slices.Sorted(maps.Values(addresses))
	return s
}

// each yields each member's answer as it arrives.
func (s *memberSurvey) each(yield func(Answer) bool) {
	for a := range s.Answers(context.Background()) {
		for id, address := range s.members {
			answer := Answer{
				ID: id, Address: address, Status: a.Status, Err: a.Err,
				Waiting: a.List.Waiting, FromList: len(a.List.Members) > 0, ClockAhead: a.ClockAhead, Took: a.Took,
			}
			if address == a.Address && !yield(answer) {
				return
			}
		}
	}
}

func (c Cluster) question(group raft.GroupID, timeout time.Duration) remote.Question {
	return remote.Question{Dialer: c.Dialer, Group: group, Timeout: timeout, Limit: c.Limit, Strict: !c.AwaitsLookups}
}

// Ask returns a server's status, with one group, or with all groups if group is 0.
func (c Cluster) Ask(address string, group raft.GroupID, timeout time.Duration) (client.Status, error) {
	a := c.question(group, timeout).Ask(context.Background(), address)
	return a.Status, a.Err
}

// AskEach is like Ask for several servers at once. It yields each answer as it arrives.
func (c Cluster) AskEach(addresses map[raft.ServerID]string, group raft.GroupID, timeout time.Duration) iter.Seq[Answer] {
	return c.newMemberSurvey(addresses, group, timeout).each
}

// askAllMembers asks all members in the configuration file for the status of one group, or of all groups if group is 0.
// The answers are sorted by server id.
func (c Cluster) askAllMembers(group raft.GroupID, timeout time.Duration) []Answer {
	return sortAnswers(slices.Collect(c.AskEach(c.Config.ClientAddresses(), group, timeout)))
}

// creditAnswers gives each status to the server that has sent it, which behind a load balancer may not be the one that was asked.
// It changes nothing if there are several histories, because an id then does not identify a server.
func creditAnswers(answers []Answer) []Answer {
	if haveSeveralHistories(answers) {
		return answers
	}
	credited := make(map[raft.ServerID]Answer)
	var misplaced []Answer
	for _, a := range answers {
		if a.Err == nil && a.Status.Server != a.ID {
			misplaced = append(misplaced, a)
			a = Answer{ID: a.ID, Address: a.Address, Err: fmt.Errorf("server %d answers at this address", a.Status.Server)}
		}
		credited[a.ID] = a
	}
	for _, a := range misplaced {
		a.ID = a.Status.Server
		if direct, asked := credited[a.ID]; !asked || direct.Err != nil {
			credited[a.ID] = a
		}
	}
	return sortAnswers(slices.Collect(maps.Values(credited)))
}

func haveSeveralHistories(answers []Answer) bool {
	histories := make(map[raft.GroupID]string)
	for _, a := range answers {
		for _, g := range a.Status.Groups {
			if g.History == "" || g.Removed {
				continue
			}
			if known, ok := histories[g.Group]; ok && known != g.History {
				return true
			}
			histories[g.Group] = g.History
		}
	}
	return false
}

func sortAnswers(answers []Answer) []Answer {
	slices.SortFunc(answers, func(a, b Answer) int { return cmp.Compare(a.ID, b.ID) })
	return answers
}

// newestMemberships returns the newest membership of each group that any server reports.
func newestMemberships(answers []Answer) map[raft.GroupID]raft.MembershipAt {
	newest := make(map[raft.GroupID]raft.MembershipAt)
	for _, a := range answers {
		for _, g := range a.Status.Groups {
			if known, ok := newest[g.Group]; !ok || g.Membership.Index > known.Index || known.Membership.IsZero() {
				newest[g.Group] = g.Membership
			}
		}
	}
	return newest
}

// UnlistedMembers returns the servers that were not asked, but are in the newest known membership of some group.
func UnlistedMembers(answers []Answer) []raft.Member {
	newest := newestMemberships(answers)
	members := make(map[raft.ServerID]raft.Member)
	for _, group := range slices.Sorted(maps.Keys(newest)) {
		for _, m := range newest[group].Membership.Members() {
			members[m.ID] = m
		}
	}
	for _, a := range answers {
		delete(members, a.ID)
	}
	return slices.SortedFunc(maps.Values(members), func(a, b raft.Member) int { return cmp.Compare(a.ID, b.ID) })
}

// askUnlistedMembers returns the answers of the members that the configuration file lacks, if it can ask them.
func (c Cluster) askUnlistedMembers(listed []Answer, group raft.GroupID, timeout time.Duration) (answers []Answer) {
	addresses := make(map[raft.ServerID]string)
	for _, m := range UnlistedMembers(listed) {
		if !c.Config.TLS.Enabled() { // With TLS, the address in the membership accepts only servers.
			addresses[m.ID] = m.Address
		}
	}
	for a := range c.AskEach(addresses, group, timeout) {
		if a.Err == nil && a.Status.Server != a.ID {
			a.Status, a.Err = client.Status{}, fmt.Errorf("server %d answers at this address", a.Status.Server)
		}
		answers = append(answers, a)
	}
	return answers
}

// CheckServerIdentity fails if the result of a status request shows that a different server or cluster is at the
// address.
func CheckServerIdentity(id raft.ServerID, dialAddress string, status client.Status, err error) error {
	switch {
	case errors.Is(err, client.ErrCluster):
		return fmt.Errorf("the server at %s belongs to a different cluster; correct the address of server %d (%w)", dialAddress, id, err)
	case err == nil && status.Server != id:
		return fmt.Errorf("server %d answers at %s, not server %d; correct the address or the id", status.Server, dialAddress, id)
	}
	return nil
}
