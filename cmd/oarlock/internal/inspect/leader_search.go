package inspect

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"maps"
	"net"
	"slices"
	"strings"
	"time"

	"github.com/oarlock/oarlock/client"
	"github.com/oarlock/oarlock/internal/remote"
	"github.com/oarlock/oarlock/internal/secret"
	"github.com/oarlock/oarlock/internal/system/clock"
	"github.com/oarlock/oarlock/internal/system/dialer"
	"github.com/oarlock/oarlock/internal/text/shell"
	"github.com/oarlock/oarlock/internal/wire"
	"github.com/oarlock/oarlock/raft"
)

// LeaderSearch collects the members' answers until one of them reports itself as the group's leader.
type LeaderSearch struct {
	Group   raft.GroupID
	Answers []Answer
	Leader  *Answer // the leader's answer; nil if no leader was found
	// Strays are the servers that were bootstrapped or restored separately, and so have a different history than the
	// cluster. They are not in Answers. If the cluster's history cannot be determined, Strays lists all servers that have a
	// history, and the conflict field holds the error.
	Strays   []raft.ServerID
	conflict error
	// unknownAddresses is not nil if the refusals of this client prove nothing. See checkAddresses.
	unknownAddresses error
}

// nonMemberWait is how long a search that has found the leader still waits for configured servers that are not members.
const nonMemberWait = 500 * time.Millisecond

func (o *LeaderSearch) collectAnswers(c Cluster, addresses map[raft.ServerID]string) {
	survey, pending := c.newMemberSurvey(addresses, o.Group, StatusTimeout), maps.Clone(addresses)
	vouched := make(map[raft.ServerID]string)
	for a := range survey.each {
		o.Answers = append(o.Answers, a)
		delete(pending, a.ID)
		// If a leader reports no problem and its membership covers most of the servers, stop waiting for its members, because
		// one of them may hang. Assume that they have the leader's history.
		g, _ := a.Group(o.Group)
		if members := g.Membership.Membership.Members(); a.isLeader(o.Group) && len(members) > len(addresses)/2 &&
			g.Refusal == "" && len(a.Status.Troubles) == 0 {
			for _, m := range members {
				delete(pending, m.ID)
				vouched[m.ID] = g.History
			}
			survey.EndWithin(nonMemberWait)
		}
		if len(pending) == 0 {
			break
		}
	}
	o.dropStrays(vouched)
	if i := slices.IndexFunc(o.Answers, func(a Answer) bool { return a.isLeader(o.Group) }); i >= 0 {
		o.Leader = &o.Answers[i]
	}
}

// dropStrays chooses one history for the group. It adds the servers with a different history to o.Strays, and removes
// their answers. The argument supplies the histories of servers that have not answered.
func (o *LeaderSearch) dropStrays(histories map[raft.ServerID]string) {
	for _, a := range o.Answers {
		if g, ok := a.Group(o.Group); ok && !g.Removed {
			histories[a.ID] = g.History
		}
	}
	var chosen string
	chosen, o.conflict = wire.ChooseHistory(histories)
	for id, history := range histories {
		if history != "" && history != chosen {
			o.Strays = append(o.Strays, id)
		}
	}
	o.Answers = slices.DeleteFunc(o.Answers, func(a Answer) bool { return slices.Contains(o.Strays, a.ID) })
}

// SearchLeader looks for a group's leader among the members in the configuration file. If none of them is leader, it also
// asks any unlisted members that they report.
func (c Cluster) SearchLeader(group raft.GroupID) *LeaderSearch {
	o := &LeaderSearch{Group: group}
	o.collectAnswers(c, c.Config.ClientAddresses())
	others := make(map[raft.ServerID]string)
	known, _ := o.MostCurrent()
	if o.Leader == nil && known == nil && group > wire.CatalogGroup { // Try the default group's members: the shard may have moved to unlisted servers.
		known, _ = c.SearchLeader(raft.DefaultGroup).MostCurrent()
		group = raft.DefaultGroup
	}
	if o.Leader == nil && o.conflict == nil && known != nil {
		g, _ := known.Group(group)
		for _, m := range g.Membership.Membership.Members() {
			others[m.ID] = m.Address
		}
		if g.Leader != 0 && g.LeaderAddress != "" {
			others[g.Leader] = g.LeaderAddress
		}
		for _, a := range o.Answers {
			delete(others, a.ID)
		}
		o.collectAnswers(c, others)
	}
	o.unknownAddresses = c.checkAddresses(o.Answers)
	return o
}

// checkAddresses returns an error if the search has probably failed because it lacks client addresses.
//
// With separate client addresses, a command may know only that of one server, which then names the others. While that
// server is down or starting, the command asks the others at their peer addresses, where every client is refused.
func (c Cluster) checkAddresses(answers []Answer) error {
	var silent, refusing []raft.ServerID
	var refusal error
	for _, a := range answers {
		m, unlisted := c.Config.Member(a.ID)
		hasClientAddress := unlisted == nil && m.ClientAddress != "" && m.ClientAddress != m.Address
		switch {
		case a.Err == nil, hasClientAddress && refusesClient(a.Err):
			return nil
		case hasClientAddress:
			silent = append(silent, a.ID)
		case refusesClient(a.Err):
			refusing, refusal = append(refusing, a.ID), a.Err
		}
	}
	if len(silent) == 0 || len(refusing) == 0 {
		return nil
	}
	slices.Sort(silent)
	slices.Sort(refusing)
	return fmt.Errorf("servers %v do not answer, and servers %v refuse this client at their peer addresses: %w; "+
		"start the silent servers, or give the client address of a running one", silent, refusing, refusal)
}

// MostCurrent returns the answer of the member with the highest commit index, or nil if no member has bootstrapped the
// group. It also returns the leader that any member reports, or 0.
func (o *LeaderSearch) MostCurrent() (current *Answer, reportedLeader raft.ServerID) {
	var best client.GroupStatus
	for i := range o.Answers {
		g, ok := o.Answers[i].Group(o.Group)
		if ok && g.Leader != 0 {
			reportedLeader = g.Leader
		}
		if ok && g.Born && len(g.Membership.Membership.Voters) > 0 &&
			(current == nil || g.Commit > best.Commit || g.Commit == best.Commit && g.Term > best.Term) {
			current, best = &o.Answers[i], g
		}
	}
	return current, reportedLeader
}

// noLeaderError explains why a command found no leader.
type noLeaderError struct{ text string }

func (e *noLeaderError) Error() string { return e.text }

// Refusal returns the error of a server that does not accept this client, or nil if there is none. That server may be the
// leader.
func (o *LeaderSearch) Refusal() error {
	for _, a := range o.Answers {
		switch {
		case errors.Is(a.Err, secret.ErrRevoked):
			return fmt.Errorf("server %d refuses this client: %w", a.ID, a.Err)
		case refusesClient(a.Err):
			return fmt.Errorf("server %d refuses this client: %w; use a certificate that the server accepts", a.ID, a.Err)
		}
	}
	return nil
}

// refusesAll reports whether every server that answers refuses this client, so that waiting does not help.
func (o *LeaderSearch) refusesAll() bool {
	isAccepted := slices.ContainsFunc(o.Answers, func(a Answer) bool { return a.Err == nil })
	return o.Refusal() != nil && !isAccepted && o.unknownAddresses == nil
}

// IsHopeless reports whether a repeated search would fail too, because the servers have conflicting histories or refuse
// this client.
func (o *LeaderSearch) IsHopeless() bool { return o.conflict != nil || o.refusesAll() }

// refusesClient reports whether err means that a running server denies a request, or rejects the client's certificate.
func refusesClient(err error) bool {
	var alert *net.OpError
	return errors.Is(err, client.ErrDenied) || errors.Is(err, secret.ErrOther) || errors.As(err, &alert) && alert.Op == "remote error"
}

// explainNoLeader returns an error that says, as far as the answers show, why there is no leader.
func (o *LeaderSearch) explainNoLeader(c Cluster) error {
	if o.conflict != nil {
		return o.conflict
	}
	if refusal := o.Refusal(); refusal != nil {
		return cmp.Or(o.unknownAddresses, refusal)
	}
	var unreachable []raft.ServerID
	var hungUp string
	for _, a := range o.Answers {
		if a.Err != nil {
			unreachable = append(unreachable, a.ID)
		}
		if errors.Is(a.Err, io.EOF) {
			hungUp = fmt.Sprintf("server %d closes the connection: %v", a.ID, a.Err)
		}
	}
	if hungUp != "" && len(unreachable) == len(o.Answers) { // That server runs, so the advice to start it would mislead.
		return &noLeaderError{"no server answers; " + hungUp}
	}
	slices.Sort(unreachable)
	current, reportedLeader := o.MostCurrent()
	newError := func(format string, args ...any) error {
		text := []string{"no leader"}
		if reportedLeader != 0 {
			text[0] = "the leader does not answer"
		}
		if len(unreachable) > 0 {
			text = append(text, fmt.Sprintf("servers %v do not answer: %s", unreachable, c.StartAdvice()))
		}
		if format != "" {
			text = append(text, fmt.Sprintf(format, args...))
		}
		text = append(text, fmt.Sprintf("`oarlock status %s` shows the state of each server", shell.Word(c.Config.Path())))
		return &noLeaderError{strings.Join(text, "; ")}
	}
	switch {
	case current == nil && len(unreachable) == len(o.Answers):
		return newError("")
	case current == nil && o.Group != raft.DefaultGroup:
		return newError("none of the servers that answer runs group %d", o.Group)
	case current == nil:
		return newError("the servers that answer are not part of a running cluster yet")
	}
	alive, voters := o.AvailableVoters(current)
	switch {
	case len(alive) < voters/2+1:
		return newError("no majority: %d of %d voters are needed, but only these are available: %v", voters/2+1, voters, alive)
	case reportedLeader != 0:
		return newError("other servers report server %d as leader, but it did not confirm its leadership to this command", reportedLeader)
	}
	return newError("a majority is available, so an election may be under way")
}

// AvailableVoters returns the voters that can take part in an election, and the total number of voters. The argument
// supplies the membership.
func (o *LeaderSearch) AvailableVoters(current *Answer) (alive []raft.ServerID, voters int) {
	g, _ := current.Group(o.Group)
	for _, v := range g.Membership.Membership.Voters {
		for i := range o.Answers {
			a := &o.Answers[i]
			if replica, ok := a.Group(o.Group); ok && a.Status.Server == v.ID && a.Status.Store == v.Store && replica.Fenced == "" && !replica.LostData {
				alive = append(alive, v.ID)
			}
		}
	}
	slices.Sort(alive)
	return alive, len(g.Membership.Membership.Voters)
}

// FindLeader repeats the search until it finds a leader, the given time has passed, or ctx is done.
func (c Cluster) FindLeader(ctx context.Context, group raft.GroupID, waitMax time.Duration) (*LeaderSearch, error) {
	for began, extended := time.Now(), false; ; {
		o := c.SearchLeader(group)
		if o.Leader != nil {
			return o, nil
		}
		expired := time.Since(began) >= waitMax
		if expired && !extended && o.awaitLookups(ctx) {
			extended = true
			continue
		}
		if o.IsHopeless() || expired || ctx.Err() != nil {
			return o, o.explainNoLeader(c)
		}
		clock.Sleep(ctx, retryPause)
	}
}

// awaitLookups waits for the lookups of host names that have outlasted the search, and reports whether one has found a
// new address.
func (o *LeaderSearch) awaitLookups(ctx context.Context) (found bool) {
	end := time.Now().Add(remote.LookupWait)
	for _, a := range o.Answers {
		found = dialer.AwaitLookup(ctx, a.Err, time.Until(end)) || found
	}
	return found
}

// ExplainTimeout checks whether a timeout error coincides with the group having no leader, and if so adds an explanation
// to the error.
func (c Cluster) ExplainTimeout(group raft.GroupID, err error) error {
	var noLeader *noLeaderError
	if err == nil || !errors.Is(err, context.DeadlineExceeded) || errors.As(err, &noLeader) {
		return err
	}
	if o := c.SearchLeader(group); o.Leader == nil {
		return fmt.Errorf("%w; %w", err, o.explainNoLeader(c))
	}
	return err
}

// DescribeMember returns a member's state from its own answer. It is used when there is no leader.
func (o *LeaderSearch) DescribeMember(m raft.Member) string {
	for i := range o.Answers {
		g, ok := o.Answers[i].Group(o.Group)
		switch {
		case o.Answers[i].ID != m.ID:
		case o.Answers[i].Err != nil:
			return "does not answer"
		case !ok:
			return "has not opened the group"
		case o.Answers[i].Status.Store != m.Store:
			return "runs on another store"
		default:
			return fmt.Sprintf("%s in term %d", g.Role, g.Term)
		}
	}
	return "not asked"
}

// SearchLeaderOtherThan looks for the leader among all configured servers except id. This excludes a joining server,
// which would report itself as leader if it was bootstrapped separately.
func (c Cluster) SearchLeaderOtherThan(group raft.GroupID, id raft.ServerID) *LeaderSearch {
	addresses := c.Config.ClientAddresses()
	delete(addresses, id)
	search := &LeaderSearch{Group: group}
	search.collectAnswers(c, addresses)
	return search
}

// HasCatalog reports whether the cluster has a catalog, as far as the servers that answer know.
func (c Cluster) HasCatalog() bool {
	return slices.ContainsFunc(c.SearchLeader(raft.DefaultGroup).Answers, func(a Answer) bool {
		first, _ := a.Group(raft.DefaultGroup)
		return first.Upgrade.Catalog
	})
}
