package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync/atomic"
	"time"

	"github.com/spf13/cobra"

	"github.com/oarlock/oarlock/client"
	"github.com/oarlock/oarlock/internal/admin"
	"github.com/oarlock/oarlock/internal/node/health"
	"github.com/oarlock/oarlock/raft"
)

func newMemberWait() *cobra.Command {
	f := &memberFlags{}
	c := f.newAdminCommand("wait [CONFIG] [ID...]", "Wait until servers are ready after a restart", groupFilterHelp, func(g *adminCall, words []string) error {
		var ids []raft.ServerID
		for _, word := range words {
			id, err := parseServerID(word)
			if err != nil {
				return err
			}
			ids = append(ids, id)
		}
		return g.waitReady(ids)
	})
	c.Long = "Waits until the given servers are ready (default: all members). A server is ready when it responds,\n" +
		"follows the leader, and has applied the entries that the leader had committed, in every group of which\n" +
		"it is a member. It is then safe to restart the next server.\n\n" +
		"With shards, every replica of every shard must be ready, on whichever server, so that each shard can spare\n" +
		"the next server. The command therefore also waits for shards that are moving.\n\n" +
		"Exit status 1: a server was not ready within --timeout, or there is no leader. If so, do not restart\n" +
		"another server. The error shows which server is not ready; see that server's log for the reason.\n\n" +
		"When you restart a server, stop its old process before you run this command. Otherwise the command\n" +
		"reports the old process as ready."
	return c
}

// notReadyError says why a server is not ready yet.
type notReadyError struct {
	server    raft.ServerID // 0 if the reason concerns the whole cluster
	group     string        // empty if the message need not name the group
	reason    string
	detail    string // may change between checks; a change alone is not printed again
	permanent bool   // waiting does not help
}

func (n *notReadyError) Error() string {
	text := n.reason + n.detail
	if n.server != 0 {
		text = fmt.Sprintf("server %d %s", n.server, text)
	}
	if n.group != "" {
		text = n.group + ": " + text
	}
	return text
}

// waitQuietTime is how long `member wait` stays silent before it prints what it is waiting for.
const waitQuietTime = 2 * time.Second

// waitReady waits until all servers are ready in two checks that are an election timeout apart. One check is not
// enough, because a process that has just received SIGTERM keeps answering for a moment.
func (g *adminCall) waitReady(ids []raft.ServerID) error {
	began := time.Now()
	var printed notReadyError
	var last *notReadyError
	for confirmed := false; ; {
		ready, why := g.checkAllGroups(ids)
		if why == nil {
			if confirmed || !sleep(g.ctx, g.conf.Timing.ElectionTimeoutMax) && errors.Is(g.ctx.Err(), context.DeadlineExceeded) {
				return g.printReady(ready)
			}
			confirmed = true
			continue
		}
		confirmed = false
		switch {
		case why.permanent:
			return why
		case g.ctx.Err() != nil:
			// The last check was cut short by the timeout, so the one before it has the better reason.
			why = cmp.Or(last, why)
			return fmt.Errorf("not ready after %v: %w; do not restart another server until all are ready", time.Since(began).Round(time.Second), why)
		case time.Since(began) > waitQuietTime && (why.server != printed.server || why.group != printed.group || why.reason != printed.reason):
			fmt.Fprintf(stderr, "waiting: %v\n", why)
			printed = *why
		}
		last = why
		sleep(g.ctx, retryPause)
	}
}

// readyMember is a server that is ready, as `member wait` prints it.
type readyMember struct {
	ID      raft.ServerID `json:"id"`
	Role    string        `json:"role"`
	Applied raft.Index    `json:"applied"`
	// Groups lists the groups in which the server is ready, unless only the default group was checked. Role and Applied
	// describe the first of them.
	Groups []raft.GroupID `json:"groups,omitempty"`
}

func (g *adminCall) printReady(ready []readyMember) error {
	if g.flags.json {
		return printJSON(ready)
	}
	for _, m := range ready {
		if len(m.Groups) > 0 {
			fmt.Fprintf(stdout, "server %d is ready: in %s\n", m.ID, describeGroups(m.Groups))
		} else {
			fmt.Fprintf(stdout, "server %d is ready: %s, entry %d executed\n", m.ID, m.Role, m.Applied)
		}
	}
	return nil
}

// checkAllGroups checks once whether the given servers, or all members if ids is empty, are ready in every group of
// which they are members. Each group's leader supplies the members, so the check also catches a server that does not
// report the group at all.
func (g *adminCall) checkAllGroups(ids []raft.ServerID) ([]readyMember, *notReadyError) {
	groups, why := g.groupsToCheck()
	if why != nil {
		return nil, why
	}
	groups, shards, why := g.shardsToCheck(groups)
	if why != nil {
		return nil, why
	}
	nameGroups := len(withoutDefaultGroup(groups)) > 0
	results, reasons := make([][]readyMember, len(groups)), make([]*notReadyError, len(groups))
	var failed atomic.Bool // One reason is enough, and each further group could take an election timeout.
	var proven map[raft.GroupID][]readyMember
	if len(groups) > health.GroupsListedMax || shards != nil {
		proven = g.readyByStatus(ids, shards)
	}
	admin.ForEachGroup(groups, func(i int, group raft.GroupID) {
		if results[i] = proven[group]; results[i] != nil || failed.Load() {
			return
		}
		call, checked := *g, ids
		if call.group = group; shards[group].Group != 0 {
			checked = nil
		}
		if results[i], reasons[i] = call.checkGroup(checked); reasons[i] != nil {
			failed.Store(true)
		}
	})
	var ready []readyMember
	for i, group := range groups {
		if why := reasons[i]; why != nil {
			if nameGroups {
				why.group = shards.Name(group)
			}
			return nil, why
		}
		for _, m := range onlyServers(results[i], ids) {
			at := indexOfServer(ready, m.ID)
			if at < 0 {
				at, ready = len(ready), append(ready, m)
			}
			if nameGroups {
				ready[at].Groups = append(ready[at].Groups, group)
			}
		}
	}
	for _, id := range ids {
		if indexOfServer(ready, id) < 0 {
			hint := fmt.Sprintf(" (`oarlock member list %s` shows the members)", g.targetArgs())
			return nil, &notReadyError{server: id, reason: "is not a member", detail: hint, permanent: true}
		}
	}
	return ready, nil
}

// onlyServers returns the members that have one of the ids, or all if ids is empty.
func onlyServers(members []readyMember, ids []raft.ServerID) []readyMember {
	return slices.DeleteFunc(members, func(m readyMember) bool { return len(ids) > 0 && !slices.Contains(ids, m.ID) })
}

func indexOfServer(ready []readyMember, id raft.ServerID) int {
	return slices.IndexFunc(ready, func(m readyMember) bool { return m.ID == id })
}

// groupsToCheck returns the group that the user has chosen, or else all groups of the cluster.
func (g *adminCall) groupsToCheck() ([]raft.GroupID, *notReadyError) {
	if g.flags.group.id != 0 {
		return []raft.GroupID{g.group}, nil
	}
	ctx, cancel := context.WithTimeout(g.ctx, 2*statusTimeout)
	defer cancel()
	groups, err := g.client.Groups(ctx)
	if err == nil && len(groups) > 0 {
		return groups, nil
	}
	// The search for a leader gives the more helpful message: it names the servers that do not answer.
	if _, search, noLeader := g.askLeader(0, time.Time{}); noLeader != nil {
		return nil, &notReadyError{reason: noLeader.Error(), permanent: search.refusesAll()}
	}
	if groups, err = g.client.Groups(g.ctx); len(groups) > 0 { // Thousands of groups can take longer.
		return groups, nil
	}
	return nil, &notReadyError{reason: cmp.Or(err, errors.New("no server has opened a group")).Error()}
}

// shardsToCheck is Admin.WithShards, unless the user has chosen a group.
func (g *adminCall) shardsToCheck(reported []raft.GroupID) ([]raft.GroupID, admin.ShardsByGroup, *notReadyError) {
	if g.flags.group.id != 0 {
		return reported, nil, nil
	}
	ctx, cancel := context.WithTimeout(g.ctx, manyGroupsStatusTimeout)
	defer cancel()
	groups, shards, err := admin.Of(g.client).WithShards(ctx, reported)
	if err != nil {
		return nil, nil, &notReadyError{reason: err.Error()}
	}
	return groups, shards, nil
}

// checkGroup checks one group. It gets the members from the leader, checks each selected member, and finally confirms
// that the leader can reach them.
func (g *adminCall) checkGroup(ids []raft.ServerID) (ready []readyMember, why *notReadyError) {
	at, search, err := g.askLeader(0, time.Time{})
	if err != nil {
		return nil, &notReadyError{reason: err.Error(), permanent: search.refusesAll()}
	}
	members := at.members.Membership.Members()
	if len(ids) > 0 {
		members = nil
	}
	for _, id := range ids {
		if m, known := at.members.Membership.Member(id); known {
			members = append(members, m)
		}
	}
	began := time.Now()
	for _, m := range members {
		one, why := g.checkMember(&at, m)
		if why != nil {
			return nil, why
		}
		ready = append(ready, one)
	}
	if at, _, err = g.askLeader(0, began); err != nil {
		return nil, &notReadyError{reason: err.Error()}
	}
	for _, m := range members {
		state := at.describeMember(m)
		if state != at.group.Role && !strings.HasPrefix(state, "follows") {
			return nil, &notReadyError{server: m.ID, reason: "answers this command, but does not answer the leader", detail: fmt.Sprintf(": leader %d reports %q", at.status.Server, state)}
		}
	}
	return ready, nil
}

// checkMember waits until a member has applied the entries that the leader had committed. It gives up after an election
// timeout, because the caller should then get a newer commit index from the leader.
func (g *adminCall) checkMember(at *leaderReport, m raft.Member) (one readyMember, why *notReadyError) {
	address := cmp.Or(g.conf.ClientAddresses()[m.ID], m.Address)
	notReady := func(what, format string, args ...any) (readyMember, *notReadyError) {
		return readyMember{}, &notReadyError{server: m.ID, reason: what, detail: fmt.Sprintf(format, args...)}
	}
	if listed, err := g.conf.Member(m.ID); g.conf.TLS.Enabled() && (err != nil || listed.ClientAddress == "") {
		_, why := notReady("cannot be queried", ": with TLS, clients need its client_address, which is missing from %s", g.conf.Path())
		why.permanent = true
		return one, why
	}
	for began := time.Now(); ; sleep(g.ctx, g.conf.Timing.HeartbeatInterval) {
		status, err := askServer(g.conf, address, g.group, statusTimeout)
		if errors.Is(err, client.ErrCluster) || err == nil && status.Server != m.ID {
			return notReady("is not running", ": %v", checkServerIdentity(m.ID, address, status, err))
		}
		if refusesClient(err) {
			return notReady("refuses this client", ": %v", err)
		}
		if err != nil {
			return notReady("does not answer", " at %s: %v", address, err)
		}
		group, open := findGroup(status, g.group)
		replica := replicaHealth(group)
		switch {
		case status.Stopping:
			return notReady("is stopping, but still answers", "")
		case status.Store != m.Store:
			return notReady("runs on the wrong store", ": %s, but the membership lists %s; check its data directory, or, "+
				"if its disk was lost, run `oarlock member replace %s %d`", status.Store, m.Store, g.targetArgs(), m.ID)
		case !open:
			return notReady("has not opened the group", ": its application must open the group after every start")
		case group.Checks.Quarantined:
			return notReady("is quarantined", ": its state differs from the majority's; see `oarlock verify %s`", g.targetArgs())
		case !group.Born:
			return notReady("has not joined the cluster yet", "")
		case replica.NotReady(0) != "":
			return notReady("is not ready", ": %s", replica.NotReady(0))
		case replica.NotReady(at.group.Commit) == "":
			return readyMember{ID: m.ID, Role: group.Role, Applied: group.Applied}, nil
		case time.Since(began) > g.conf.Timing.ElectionTimeoutMax || g.ctx.Err() != nil:
			return notReady("is still executing its log", ": it is at entry %d, and the leader has committed entry %d", group.Applied, at.group.Commit)
		}
	}
}
