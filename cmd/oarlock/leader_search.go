package main

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"net"
	"slices"
	"strings"
	"time"

	"github.com/oarlock/oarlock/client"
	"github.com/oarlock/oarlock/config"
	"github.com/oarlock/oarlock/internal/remote"
	"github.com/oarlock/oarlock/internal/wire"
	"github.com/oarlock/oarlock/raft"
)

// statusTimeout is how long a command waits for one member's status.
const statusTimeout = 2 * time.Second

// memberAnswer is one member's response to a status request, or the error of that request.
type memberAnswer struct {
	id      raft.ServerID
	address string
	status  client.Status
	err     error
}

func (a *memberAnswer) group(id raft.GroupID) (client.GroupStatus, bool) {
	if a.err != nil {
		return client.GroupStatus{}, false
	}
	return findGroup(a.status, id)
}

func (a *memberAnswer) isLeader(group raft.GroupID) bool {
	g, ok := a.group(group)
	return ok && g.Role == raft.RoleLeader.String()
}

// findGroup returns one group's part of a server's status. ok is false if the server has not opened the group.
func findGroup(s client.Status, id raft.GroupID) (client.GroupStatus, bool) {
	for _, g := range s.Groups {
		if g.Group == id {
			return g, true
		}
	}
	return client.GroupStatus{}, false
}

// memberSurvey is a survey of servers whose ids the command knows.
type memberSurvey struct {
	remote.Survey
	members map[raft.ServerID]string
}

// newMemberSurvey prepares to ask the members at the addresses for one group, or for all groups if group is 0.
func newMemberSurvey(conf *config.Config, addresses map[raft.ServerID]string, group raft.GroupID, timeout time.Duration) *memberSurvey {
	s := &memberSurvey{members: addresses}
	s.Question, s.Addresses = newQuestion(conf, group, timeout), slices.Sorted(maps.Values(addresses))
	return s
}

// answers yields each member's answer as it arrives.
func (s *memberSurvey) answers(yield func(memberAnswer) bool) {
	for a := range s.Answers(context.Background()) {
		for id, address := range s.members {
			if address == a.Address && !yield(memberAnswer{id: id, address: address, status: a.Status, err: a.Err}) {
				return
			}
		}
	}
}

// newQuestion returns the command's status request. If the TLS files are unusable, that error is every server's answer.
func newQuestion(conf *config.Config, group raft.GroupID, timeout time.Duration) remote.Question {
	dial, err := newDialer(conf)
	if err != nil {
		dial = func(context.Context, string) (net.Conn, error) { return nil, err }
	}
	dialer := remote.Dialer{Dial: dial, Cluster: conf.Cluster, ResponseBytesMax: statusBytesMax}
	return remote.Question{Dialer: dialer, Group: group, Timeout: timeout}
}

// leaderSearch collects the members' answers until one of them reports itself as the group's leader.
type leaderSearch struct {
	group   raft.GroupID
	answers []memberAnswer
	leader  *memberAnswer
	// strays are the servers that run another history than the cluster. They are not in answers. If it is unclear which
	// history is the cluster's, all servers with a history are strays, and conflict says so.
	strays   []raft.ServerID
	conflict error
}

// nonMemberWait is how long a search that has found the leader still waits for configured servers that are not members.
const nonMemberWait = 500 * time.Millisecond

func (o *leaderSearch) collectAnswers(conf *config.Config, addresses map[raft.ServerID]string) {
	survey, pending := newMemberSurvey(conf, addresses, o.group, statusTimeout), maps.Clone(addresses)
	vouched := make(map[raft.ServerID]string)
	for a := range survey.answers {
		o.answers = append(o.answers, a)
		delete(pending, a.id)
		// Do not wait for the members of a leader that has most of the servers and reports no problem, because one of them
		// may hang. Assume that they have the leader's history.
		g, _ := a.group(o.group)
		if members := g.Membership.Membership.Members(); a.isLeader(o.group) && len(members) > len(addresses)/2 &&
			g.Refusal == "" && len(a.status.Troubles) == 0 {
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
	if i := slices.IndexFunc(o.answers, func(a memberAnswer) bool { return a.isLeader(o.group) }); i >= 0 {
		o.leader = &o.answers[i]
	}
}

// dropStrays compares the histories in the answers, and the given ones of servers that have not answered.
func (o *leaderSearch) dropStrays(histories map[raft.ServerID]string) {
	for _, a := range o.answers {
		if g, ok := a.group(o.group); ok && !g.Removed {
			histories[a.id] = g.History
		}
	}
	var chosen string
	chosen, o.conflict = wire.ChooseHistory(histories)
	for id, history := range histories {
		if history != "" && history != chosen {
			o.strays = append(o.strays, id)
		}
	}
	o.answers = slices.DeleteFunc(o.answers, func(a memberAnswer) bool { return slices.Contains(o.strays, a.id) })
}

// searchLeader asks the members in the configuration file. If none of them is leader, it also asks the members that
// they know but the file does not list.
func searchLeader(conf *config.Config, group raft.GroupID) *leaderSearch {
	o := &leaderSearch{group: group}
	o.collectAnswers(conf, conf.ClientAddresses())
	others := make(map[raft.ServerID]string)
	known, _ := o.mostCurrent()
	if o.leader == nil && known == nil && group > wire.CatalogGroup { // A shard may have moved to servers that the file lacks.
		known, _ = searchLeader(conf, raft.DefaultGroup).mostCurrent()
		group = raft.DefaultGroup
	}
	if o.leader == nil && o.conflict == nil && known != nil {
		g, _ := known.group(group)
		for _, m := range g.Membership.Membership.Members() {
			others[m.ID] = m.Address
		}
		if g.Leader != 0 && g.LeaderAddress != "" {
			others[g.Leader] = g.LeaderAddress
		}
		for _, a := range o.answers {
			delete(others, a.id)
		}
		o.collectAnswers(conf, others)
	}
	return o
}

// mostCurrent returns the answer of the member with the highest commit index, or nil if no member has bootstrapped the
// group. It also returns the leader that any member reports, or 0.
func (o *leaderSearch) mostCurrent() (current *memberAnswer, reportedLeader raft.ServerID) {
	var best client.GroupStatus
	for i := range o.answers {
		g, ok := o.answers[i].group(o.group)
		if ok && g.Leader != 0 {
			reportedLeader = g.Leader
		}
		if ok && g.Born && len(g.Membership.Membership.Voters) > 0 &&
			(current == nil || g.Commit > best.Commit || g.Commit == best.Commit && g.Term > best.Term) {
			current, best = &o.answers[i], g
		}
	}
	return current, reportedLeader
}

// noLeaderError explains why a command found no leader.
type noLeaderError struct{ text string }

func (e *noLeaderError) Error() string { return e.text }

// refusal returns the error of a server that does not accept this client, or nil if there is none. That server may be the
// leader.
func (o *leaderSearch) refusal() error {
	for _, a := range o.answers {
		if refusesClient(a.err) {
			return fmt.Errorf("server %d refuses this client: %w; use a certificate that the server accepts", a.id, a.err)
		}
	}
	return nil
}

// refusesAll reports whether every server that answers refuses this client, so that waiting does not help.
func (o *leaderSearch) refusesAll() bool {
	return o.refusal() != nil && !slices.ContainsFunc(o.answers, func(a memberAnswer) bool { return a.err == nil })
}

// refusesClient reports whether err means that a running server denies a request, or rejects the client's certificate.
func refusesClient(err error) bool {
	var alert *net.OpError
	return errors.Is(err, client.ErrDenied) || errors.As(err, &alert) && alert.Op == "remote error"
}

// explainNoLeader returns an error that says, as far as the answers show, why there is no leader.
func (o *leaderSearch) explainNoLeader(path string) error {
	if o.conflict != nil {
		return o.conflict
	}
	if refusal := o.refusal(); refusal != nil {
		return refusal
	}
	var unreachable []raft.ServerID
	for _, a := range o.answers {
		if a.err != nil {
			unreachable = append(unreachable, a.id)
		}
	}
	slices.Sort(unreachable)
	current, reportedLeader := o.mostCurrent()
	newError := func(format string, args ...any) error {
		text := []string{"no leader"}
		if reportedLeader != 0 {
			text[0] = "the leader does not answer"
		}
		if len(unreachable) > 0 {
			text = append(text, fmt.Sprintf("servers %v do not answer: %s", unreachable, startAdvice("them", path, "ID")))
		}
		if format != "" {
			text = append(text, fmt.Sprintf(format, args...))
		}
		text = append(text, fmt.Sprintf("`oarlock status %s` shows the state of each server", path))
		return &noLeaderError{strings.Join(text, "; ")}
	}
	switch {
	case current == nil && len(unreachable) == len(o.answers):
		return newError("")
	case current == nil && o.group != raft.DefaultGroup:
		return newError("none of the servers that answer runs group %d", o.group)
	case current == nil:
		return newError("the servers that answer are not part of a running cluster yet")
	}
	alive, voters := o.availableVoters(current)
	switch {
	case len(alive) < voters/2+1:
		return newError("no majority: %d of %d voters are needed, but only these are available: %v", voters/2+1, voters, alive)
	case reportedLeader != 0:
		return newError("other servers report server %d as leader, but it did not confirm its leadership to this command", reportedLeader)
	}
	return newError("a majority is available, so an election may be under way")
}

// availableVoters returns the voters that can take part in an election, and the total number of voters. It uses the
// membership in the answer current.
func (o *leaderSearch) availableVoters(current *memberAnswer) (alive []raft.ServerID, voters int) {
	g, _ := current.group(o.group)
	for _, v := range g.Membership.Membership.Voters {
		for i := range o.answers {
			a := &o.answers[i]
			if replica, ok := a.group(o.group); ok && a.status.Server == v.ID && a.status.Store == v.Store && replica.Fenced == "" && !replica.LostData {
				alive = append(alive, v.ID)
			}
		}
	}
	slices.Sort(alive)
	return alive, len(g.Membership.Membership.Voters)
}

// electionTime returns how long an ordinary election may take. A shorter time without a leader is not reported.
func (g *adminCall) electionTime() time.Duration {
	return 2*g.conf.Timing.ElectionTimeoutMax + time.Second
}

// findLeader repeats the search until it finds a leader, the given time has passed, or the command's context is done.
func (g *adminCall) findLeader(waitMax time.Duration) (*leaderSearch, error) {
	for began := time.Now(); ; {
		o := searchLeader(g.conf, g.group)
		if o.leader != nil {
			return o, nil
		}
		if o.conflict != nil || o.refusesAll() || time.Since(began) >= waitMax || g.ctx.Err() != nil {
			return o, o.explainNoLeader(g.conf.Path())
		}
		sleep(g.ctx, retryPause)
	}
}

// prepareChange waits for a leader, and then reports whether a change must cover several groups.
func (g *adminCall) prepareChange() (several bool, err error) {
	if err := g.awaitLeader(); err != nil {
		return false, err
	}
	// The groups are listed only now, so that servers which have started during the wait are asked too.
	err = g.client.RequireSingleGroup(g.ctx)
	if several = errors.Is(err, client.ErrSeveralGroups); err != nil && !several {
		return false, err
	}
	if chosen := g.flags.group.id; several || chosen == raft.DefaultGroup || chosen >= wire.CatalogGroup {
		g.sharded = g.hasCatalog()
	}
	return several || g.sharded, nil
}

// awaitLeader waits up to --timeout for a leader, and tells the user if that takes longer than an election. It also
// succeeds if the members name a leader that this command cannot ask, because the client may still be redirected to it.
func (g *adminCall) awaitLeader() error {
	o, err := g.findLeader(g.electionTime())
	if err != nil && (o.conflict != nil || o.refusesAll() || g.ctx.Err() != nil) {
		return err
	}
	if _, reportedLeader := o.mostCurrent(); err == nil || reportedLeader != 0 {
		return g.avoidServers(o.strays)
	}
	fmt.Fprintf(stderr, "%v; waiting up to %v for a leader\n", err, g.flags.timeout)
	if o, err = g.findLeader(g.flags.timeout); err != nil {
		return err
	}
	return g.avoidServers(o.strays)
}

// avoidServers replaces the command's client with one that does not start at the given servers. A stray server would
// accept a change as the leader of its own history.
func (g *adminCall) avoidServers(ids []raft.ServerID) error {
	if len(ids) == 0 {
		return nil
	}
	c, err := newAdminClient(g.conf, g.flags.group.id, ids...)
	if err != nil {
		return err
	}
	old := g.client
	g.client = c
	return old.Close()
}

// explainTimeout adds to a timeout error that there is no leader, if that is the case.
func (g *adminCall) explainTimeout(err error) error {
	var noLeader *noLeaderError
	if err == nil || !errors.Is(err, context.DeadlineExceeded) || errors.As(err, &noLeader) {
		return err
	}
	if o := searchLeader(g.conf, g.group); o.leader == nil {
		return fmt.Errorf("%w; %w", err, o.explainNoLeader(g.conf.Path()))
	}
	return err
}

// leaderReport holds the membership and the status as reported by the leader.
type leaderReport struct {
	members raft.MembershipAt
	status  client.Status
	group   client.GroupStatus
	// recentSilence is the time from the since argument of askLeader to the report. A member that has been silent for
	// longer has not answered the leader after that moment.
	recentSilence time.Duration
}

// askLeader finds the leader and asks it for the members, which confirms its leadership. If that fails, it returns the
// other members' answers with the error. If since is not zero, askLeader waits until every member has answered the
// leader after that moment, so that a server which has just died is not reported as running.
func (g *adminCall) askLeader(waitMax time.Duration, since time.Time) (at leaderReport, o *leaderSearch, err error) {
	for began := time.Now(); ; {
		if o, err = g.findLeader(waitMax - time.Since(began)); err != nil {
			return at, o, err
		}
		if at, err = g.queryLeader(o.leader.address, since); err == nil {
			return at, o, nil
		}
		if time.Since(began) >= waitMax || g.ctx.Err() != nil {
			return at, o, fmt.Errorf("server %d reports itself as leader but did not confirm it: %w", o.leader.id, err)
		}
		sleep(g.ctx, retryPause)
	}
}

func (g *adminCall) queryLeader(address string, since time.Time) (at leaderReport, err error) {
	cl, err := newClientWith(g.conf, client.Options{Servers: []string{address}, Group: g.group, Sessionless: true})
	if err != nil {
		return at, err
	}
	defer cl.Close() //nolint:errcheck // The client has no session to close.
	ctx, cancel := context.WithTimeout(g.ctx, g.conf.Timing.ElectionTimeoutMax+statusTimeout)
	defer cancel()
	for began := time.Now(); ; sleep(ctx, g.conf.Timing.HeartbeatInterval/2) {
		// The status reflects the leader's last turn. The Members request forces a new turn, so the status that follows
		// is newer than asked.
		asked := time.Now()
		if at.members, err = cl.Members(ctx); err != nil {
			return at, err
		}
		if at.status, err = cl.Status(ctx); err != nil {
			return at, err
		}
		if at.group, _ = findGroup(at.status, g.group); at.group.Role != raft.RoleLeader.String() {
			return at, errors.New("the server is no longer the leader")
		}
		at.recentSilence = asked.Sub(since)
		// A live follower answers every heartbeat, so waiting for one election timeout is enough.
		if since.IsZero() || at.allReachable() || asked.Sub(began) >= g.conf.Timing.ElectionTimeoutMax {
			return at, nil
		}
	}
}

// progress returns the leader's replication progress for another member.
func (at *leaderReport) progress(m raft.Member) (client.Progress, bool) {
	i := slices.IndexFunc(at.group.Progress, func(p client.Progress) bool { return p.ID == m.ID && p.Store == m.Store })
	if i < 0 {
		return client.Progress{}, false
	}
	return at.group.Progress[i], true
}

// allReachable reports whether every other member has answered the leader within recentSilence.
func (at *leaderReport) allReachable() bool {
	return !slices.ContainsFunc(at.members.Membership.Members(), func(m raft.Member) bool {
		p, known := at.progress(m)
		return known && p.Silent > at.recentSilence
	})
}
