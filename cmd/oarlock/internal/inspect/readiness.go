package inspect

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/oarlock/oarlock/client"
	"github.com/oarlock/oarlock/internal/admin"
	"github.com/oarlock/oarlock/internal/fitness"
	"github.com/oarlock/oarlock/internal/node/health"
	"github.com/oarlock/oarlock/internal/remote"
	"github.com/oarlock/oarlock/internal/system/clock"
	"github.com/oarlock/oarlock/internal/wire"
	"github.com/oarlock/oarlock/raft"
)

// Readiness decides whether servers are ready, so that the next server can be restarted.
type Readiness struct {
	Cluster
	// Client is used to list the groups. If its Options.Group is set, only that group is checked.
	Client *client.Client
	// Servers lists the servers that must be ready in all their groups. An empty list means all members.
	Servers []raft.ServerID
	// AllowsRejecting lets a group count as ready although its leader rejects all commands.
	AllowsRejecting bool
	// Timeout is the caller's time limit for Wait. It limits the requests that take no context.
	Timeout time.Duration
	// Waiting is called with each new reason why the servers are not ready, once Wait has run for waitQuietTime.
	Waiting func(reason error)

	compared *sync.Map // from a group whose builds differ to whether a new state check has succeeded
	// patientUntil is when Wait stops waiting for links that are too new to count in the verdict.
	patientUntil time.Time
	passes       groupPasses
}

// groupPasses holds the times of the checks that each group has passed.
type groupPasses map[raft.GroupID]struct{ firstEnded, latestBegan time.Time }

// add records that a group has passed a check which has just ended.
func (p groupPasses) add(group raft.GroupID, began time.Time) {
	times, known := p[group]
	if !known {
		times.firstEnded = time.Now()
	}
	times.latestBegan = began
	p[group] = times
}

// allPassedTwice reports whether each group has passed two checks with at least the given time between them.
func (p groupPasses) allPassedTwice(gap time.Duration) bool {
	for _, times := range p {
		if times.latestBegan.Sub(times.firstEnded) < gap {
			return false
		}
	}
	return len(p) > 0
}

// notReadyError says why a server is not ready yet.
type notReadyError struct {
	server    raft.ServerID // 0 if the reason concerns the whole cluster
	group     string        // the group's name; empty if the message need not include it
	reason    string
	detail    string // appended to reason; if only detail changes, Wait does not report it again
	permanent bool   // waiting does not help
	lagging   bool   // the server runs and is healthy, but has not executed the newest entries yet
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

// waitQuietTime is how long Wait stays silent before it reports what it is waiting for.
const waitQuietTime = 2 * time.Second

// Wait waits until all servers are ready in two checks that are at least an election timeout apart. One check is not
// enough, because a process that has just received SIGTERM keeps answering for a moment.
func (r Readiness) Wait(ctx context.Context) ([]ReadyMember, error) {
	r.compared, r.patientUntil = new(sync.Map), time.Now().Add(r.Timeout/2)
	r.passes = make(groupPasses)
	return r.awaitTwoChecks(ctx, func() ([]ReadyMember, *notReadyError) {
		r.Follow(ctx, true) // A server announces its client address only once it runs.
		return r.checkAllGroups(ctx)
	})
}

// awaitTwoChecks repeats a check until all groups pass it together, and each has passed it before. A failure cancels the
// earlier passes, unless a server only lags: if a state machine has slow calls, some replica often does.
func (r Readiness) awaitTwoChecks(ctx context.Context, check func() ([]ReadyMember, *notReadyError)) ([]ReadyMember, error) {
	began, gap := time.Now(), r.Config.Timing.ElectionTimeoutMax
	var printed notReadyError
	var last *notReadyError
	for confirmed := false; ; {
		ready, why := check()
		if why == nil {
			if confirmed || r.passes.allPassedTwice(gap) || !clock.Sleep(ctx, gap) && errors.Is(ctx.Err(), context.DeadlineExceeded) {
				return ready, nil
			}
			confirmed, last = true, nil
			continue
		}
		confirmed = false
		if !why.lagging {
			clear(r.passes)
		}
		switch {
		case why.permanent:
			return nil, why
		case ctx.Err() != nil:
			// Report the reason of the previous check, because the timeout has cut this one short.
			why = cmp.Or(last, why)
			return nil, fmt.Errorf("not ready after %v: %w; do not restart another server until all are ready", time.Since(began).Round(time.Second), why)
		case time.Since(began) > waitQuietTime && (why.server != printed.server || why.group != printed.group || why.reason != printed.reason):
			r.Waiting(why)
			printed = *why
		}
		last = why
		clock.Sleep(ctx, retryPause)
	}
}

// ReadyMember is a server that is ready, as `member wait` prints it.
type ReadyMember struct {
	ID      raft.ServerID `json:"id"`
	Role    string        `json:"role"`
	Applied raft.Index    `json:"applied"`
	Witness bool          `json:"witness,omitempty"`
	// Groups lists the groups in which the server is ready, unless only the default group was checked. Role and Applied
	// describe the first of them.
	Groups []raft.GroupID `json:"groups,omitempty"`
	// Unchecked names the entries for which a new program could not be compared with the previous one.
	Unchecked []string `json:"unchecked,omitempty"`

	brokenLinks []wire.BrokenLink
}

func uncheckedEntries(g *client.GroupStatus) []string {
	if g.Checks.ReplayUnchecked == "" {
		return nil
	}
	return []string{fmt.Sprintf("group %d: %s", g.Group, g.Checks.ReplayUnchecked)}
}

// checkAllGroups checks once whether the servers are ready. Each group's leader supplies the members, so the check also
// catches a server that does not report the group at all.
func (r Readiness) checkAllGroups(ctx context.Context) ([]ReadyMember, *notReadyError) {
	groups, why := r.groupsToCheck(ctx)
	if why != nil {
		return nil, why
	}
	groups, shards, why := r.shardsToCheck(ctx, groups)
	if why != nil {
		return nil, why
	}
	required := func(group raft.GroupID) []raft.ServerID {
		if shards[group].Group != 0 {
			return nil // Require all members of a shard, because any of its servers may be restarted next.
		}
		return r.Servers
	}
	nameGroups := !slices.Equal(groups, []raft.GroupID{raft.DefaultGroup})
	results, reasons := make([][]ReadyMember, len(groups)), make([]*notReadyError, len(groups))
	var failed atomic.Bool // Stop at the first group that is not ready: each further one could take an election timeout.
	began := time.Now()
	var proven map[raft.GroupID][]ReadyMember
	if len(groups) > health.GroupsListedMax || shards != nil {
		proven = r.readyByStatus(ctx, required)
	}
	admin.ForEachGroup(groups, func(i int, group raft.GroupID) {
		if results[i] = proven[group]; results[i] != nil || failed.Load() {
			return
		}
		if results[i], reasons[i] = r.checkGroup(ctx, group, required(group)); reasons[i] != nil {
			failed.Store(true)
		}
	})
	r.recordPasses(began, groups, results, reasons)
	var ready []ReadyMember
	for i, group := range groups {
		if why := reasons[i]; why != nil {
			if nameGroups {
				why.group = shards.Name(group)
			}
			return nil, why
		}
		for _, m := range onlyServers(results[i], r.Servers) {
			at := indexOfServer(ready, m.ID)
			if at < 0 {
				at, ready = len(ready), append(ready, m)
			} else {
				ready[at].Unchecked = append(ready[at].Unchecked, m.Unchecked...)
			}
			if nameGroups {
				ready[at].Groups = append(ready[at].Groups, group)
			}
		}
	}
	for _, id := range r.Servers {
		if indexOfServer(ready, id) < 0 {
			hint := fmt.Sprintf(" (`oarlock member list %s` shows the members)", r.targetArgs(cmp.Or(r.Client.ChosenGroup(), raft.DefaultGroup)))
			return nil, &notReadyError{server: id, reason: "is not a member", detail: hint, permanent: true}
		}
	}
	return ready, nil
}

// recordPasses records the outcome of a check for each group. A group that was skipped has neither a result nor a reason.
func (r Readiness) recordPasses(began time.Time, groups []raft.GroupID, results [][]ReadyMember, reasons []*notReadyError) {
	for i, group := range groups {
		switch why := reasons[i]; {
		case why == nil && results[i] != nil:
			r.passes.add(group, began)
		case why != nil && !why.lagging: // The caller may see only the lag of another group.
			delete(r.passes, group)
		}
	}
}

// onlyServers returns the members that have one of the ids, or all if ids is empty.
func onlyServers(members []ReadyMember, ids []raft.ServerID) []ReadyMember {
	return slices.DeleteFunc(members, func(m ReadyMember) bool { return len(ids) > 0 && !slices.Contains(ids, m.ID) })
}

func indexOfServer(ready []ReadyMember, id raft.ServerID) int {
	return slices.IndexFunc(ready, func(m ReadyMember) bool { return m.ID == id })
}

// groupsToCheck returns the group that the user has chosen, or else all groups of the cluster.
func (r Readiness) groupsToCheck(ctx context.Context) ([]raft.GroupID, *notReadyError) {
	if chosen := r.Client.ChosenGroup(); chosen != 0 {
		return []raft.GroupID{chosen}, nil
	}
	limited, cancel := context.WithTimeout(ctx, 2*StatusTimeout)
	defer cancel()
	groups, err := r.Client.Groups(limited)
	if err == nil && len(groups) > 0 {
		return groups, nil
	}
	// Listing the groups failed. Search for a leader to get a better error, which names the unreachable servers.
	if _, search, noLeader := r.AskLeader(ctx, raft.DefaultGroup, 0, time.Time{}); noLeader != nil {
		return nil, &notReadyError{reason: noLeader.Error(), permanent: search.refusesAll()}
	}
	// Ask again with the caller's own timeout, because listing thousands of groups takes longer.
	if groups, err = r.Client.Groups(ctx); len(groups) > 0 {
		return groups, nil
	}
	return nil, &notReadyError{reason: cmp.Or(err, errors.New("no server has opened a group")).Error()}
}

// shardsToCheck corrects the reported groups with the catalog: it adds missing shards and drops deleted ones. If the
// user has chosen a group, it returns the groups unchanged.
func (r Readiness) shardsToCheck(ctx context.Context, reported []raft.GroupID) ([]raft.GroupID, admin.ShardsByGroup, *notReadyError) {
	if r.Client.ChosenGroup() != 0 {
		return reported, nil, nil
	}
	ctx, cancel := context.WithTimeout(ctx, manyGroupsStatusTimeout)
	defer cancel()
	groups, shards, err := admin.Of(r.Client).WithShards(ctx, reported)
	if err != nil {
		return nil, nil, &notReadyError{reason: err.Error()}
	}
	return groups, shards, nil
}

// checkGroup checks one group. It gets the members from the leader, checks each selected member, and finally confirms
// that the leader can reach them.
func (r Readiness) checkGroup(ctx context.Context, group raft.GroupID, ids []raft.ServerID) ([]ReadyMember, *notReadyError) {
	at, search, err := r.AskLeader(ctx, group, 0, time.Time{})
	if err != nil {
		return nil, &notReadyError{reason: err.Error(), permanent: search.refusesAll()}
	}
	members := at.Members.Membership.Members()
	if len(ids) > 0 {
		members = nil
	}
	for _, id := range ids {
		if m, known := at.Members.Membership.Member(id); known {
			members = append(members, m)
		}
	}
	began := time.Now()
	// Check the members at the same time. Between distant sites, each check takes several round trips.
	ready, reasons := make([]ReadyMember, len(members)), make([]*notReadyError, len(members))
	var checks sync.WaitGroup
	for i, m := range members {
		checks.Go(func() { ready[i], reasons[i] = r.checkMember(ctx, &at, m) })
	}
	checks.Wait()
	if why := cmp.Or(reasons...); why != nil {
		return nil, why
	}
	if at, _, err = r.AskLeader(ctx, group, 0, began); err != nil {
		return nil, &notReadyError{reason: err.Error()}
	}
	for _, m := range members {
		if !at.isInContact(m) {
			detail := fmt.Sprintf(": leader %d reports %q", at.Status.Server, at.DescribeMember(m))
			return nil, &notReadyError{server: m.ID, reason: "answers this command, but does not answer the leader", detail: detail}
		}
	}
	return ready, cmp.Or(r.checkTogether(ctx, &at, ready), r.checkAccepts(at.Status.Server, &at.Group))
}

// checkAccepts returns an obstacle if a leader rejects all commands.
func (r Readiness) checkAccepts(leader raft.ServerID, g *client.GroupStatus) *notReadyError {
	j := fitness.Judge(fitness.Replica{Rejecting: g.RejectsCommands && !r.AllowsRejecting})
	if j.Gate == fitness.Proceed {
		return nil
	}
	return &notReadyError{server: leader, reason: j.GateReason, detail: "; `oarlock status` says why; if this rollout is the cure, add --allow-rejecting"}
}

// isInContact reports whether a member is the leader, or follows it.
func (at *LeaderReport) isInContact(m raft.Member) bool {
	return at.isLeader(m) || at.Follows(m)
}

func (r Readiness) clientAddress(m raft.Member) string {
	return cmp.Or(r.Config.ClientAddresses()[m.ID], m.Address)
}

// checkMember waits until a member has applied the entries that the leader had committed. It gives up after an election
// timeout, because the caller should then get a newer commit index from the leader.
// The member's own commit index would not do, because it may be an hour old.
func (r Readiness) checkMember(ctx context.Context, at *LeaderReport, m raft.Member) (one ReadyMember, why *notReadyError) {
	address := r.clientAddress(m)
	notReady := func(what, format string, args ...any) (ReadyMember, *notReadyError) {
		return ReadyMember{}, &notReadyError{server: m.ID, reason: what, detail: fmt.Sprintf(format, args...)}
	}
	if listed, err := r.Config.Member(m.ID); r.Config.TLS.Enabled() && !at.fromList && (err != nil || listed.ClientAddress == "") {
		_, why := notReady("cannot be queried", ": with TLS, clients need its client_address, which is missing from %s", r.Config.Path())
		why.permanent = true
		return one, why
	}
	for began := time.Now(); ; clock.Sleep(ctx, r.Config.Timing.HeartbeatInterval) {
		status, err := r.Ask(address, at.Group.Group, StatusTimeout)
		if errors.Is(err, client.ErrCluster) || err == nil && status.Server != m.ID {
			return notReady("is not running", ": %v", CheckServerIdentity(m.ID, address, status, err))
		}
		if refusesClient(err) {
			return notReady("refuses this client", " at %s, which may not be its client address: %v", address, err)
		}
		if err != nil {
			return notReady("does not answer", " at %s: %v", address, err)
		}
		group, open := FindGroup(status, at.Group.Group)
		switch j := remote.Judge(m.ID, group); {
		case status.Stopping:
			return notReady("is stopping, but still answers", "")
		case status.Store.IsZero() && open && !group.Born:
			return notReady("has no store yet", ": %s", strings.Join(status.Troubles, "; "))
		case status.Store != m.Store:
			return notReady("runs on the wrong store", ": %s, but the membership lists %s; check its data directory, or, "+
				"if its disk was lost, run `oarlock member replace %s %d`", status.Store, m.Store, r.targetArgs(at.Group.Group), m.ID)
		case !open:
			return notReady("has not opened the group", ": its application must open the group after every start")
		case j.Gate != fitness.Proceed:
			_, why := notReady(j.GateReason, "%s", r.explain(group))
			why.permanent = j.Gate == fitness.Stop
			return one, why
		case group.Applied >= at.Group.Commit:
			return ReadyMember{
				ID: m.ID, Role: group.Role, Applied: group.Applied, Witness: group.Witness, Unchecked: uncheckedEntries(&group),
				brokenLinks: status.BrokenLinks,
			}, nil
		case time.Since(began) > max(r.Config.Timing.ElectionTimeoutMax, at.Group.RaisedTimeout) || ctx.Err() != nil:
			_, why := notReady("is still executing its log", ": it is at entry %d, and the leader has committed entry %d", group.Applied, at.Group.Commit)
			why.lagging = true
			return one, why
		}
	}
}

// explain returns the details and the advice for a replica that is not ready, to be appended to the reason.
func (r Readiness) explain(g client.GroupStatus) string {
	switch {
	case g.StoreDeleted:
		return "; do not restart it; `oarlock status` says how to save the data"
	case g.Checks.ReplayDiffers != "":
		return "; do not restart another server with this program: " + g.Checks.ReplayDiffers
	case g.Fenced != "" || g.Born && cmp.Or(g.Refusal, g.NoSnapshot) != "":
		return ": " + cmp.Or(g.Fenced, g.Refusal, g.NoSnapshot)
	case g.Checks.Quarantined:
		return fmt.Sprintf("; its state differs from the majority's; see `oarlock verify %s`", r.targetArgs(g.Group))
	case g.CommandsHeld:
		return ": the restored group needs more voters; keep all listed servers running"
	}
	return ""
}

func (r Readiness) targetArgs(group raft.GroupID) string {
	return r.TargetArgs(group, r.Client.ChosenGroup() != 0)
}
