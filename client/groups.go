package client

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"sync/atomic"
	"time"

	"github.com/oarlock/oarlock/internal/wire"
	"github.com/oarlock/oarlock/raft"
)

// ErrSeveralGroups means that an operation on the whole cluster was refused, because it would cover only the default
// group. The message names the other groups. Set Options.Group to work on one group at a time.
var ErrSeveralGroups = errors.New("the cluster has several groups")

const (
	// groupsWaitMax is how long Groups keeps trying while no server answers.
	groupsWaitMax = 10 * time.Second
	// groupsRetryPause is the pause between those attempts.
	groupsRetryPause = 100 * time.Millisecond
	// slowServerWait is how long Groups waits for the remaining servers after a leader has answered. Replacing a server
	// that hangs must not be delayed for long by that same server.
	slowServerWait = time.Second
)

// RequireSingleGroup checks that an operation on this client's group, such as a membership change, covers the whole
// cluster. If Groups finds a group other than raft.DefaultGroup, the error matches ErrSeveralGroups. If Options.Group
// is set, the caller has chosen one group, and RequireSingleGroup returns nil without asking any server.
//
// Shards count as groups. ChangeAllGroups covers them.
func (c *Client) RequireSingleGroup(ctx context.Context) error {
	if c.options.Group != 0 {
		return nil
	}
	groups, err := c.Groups(ctx)
	if err != nil {
		return err
	}
	missed := slices.DeleteFunc(groups, func(g raft.GroupID) bool { return g == raft.DefaultGroup })
	if len(missed) == 0 {
		return nil
	}
	return fmt.Errorf("%w: this operation covers only group %d and would miss groups %s; nothing was done; "+
		"repeat it for each group, and name the group", ErrSeveralGroups, raft.DefaultGroup, wire.NameGroups(missed))
}

// Groups returns the ids of the cluster's groups in ascending order, including groups that a server has stored but not
// opened. It asks every server that the client knows or learns of, because a server need not host every group. Servers
// that do not answer are skipped, so a group is missed if none of its servers answers.
//
// If no server answers, Groups retries for up to 10 s or until ctx is done. The error then matches ErrNotSent.
func (c *Client) Groups(ctx context.Context) ([]raft.GroupID, error) {
	census, err := c.takeCensus(ctx)
	return census.groups, err
}

// groupCensus is what the servers that answer have reported about their groups.
type groupCensus struct {
	groups  []raft.GroupID // in ascending order
	opened  map[raft.StoreID]map[raft.GroupID]bool
	leaders map[raft.GroupID]termLeader // of the highest term that a server has reported
	catalog bool                        // set by groupsToCover if the cluster has a catalog
}

type termLeader struct {
	term   raft.Term
	server raft.ServerID
}

// note records a server's answer.
func (c groupCensus) note(s *Status) {
	c.opened[s.Store] = s.openedGroups()
	for i := range s.Groups {
		if g, known := &s.Groups[i], c.leaders[s.Groups[i].Group]; g.Term > known.term || g.Term == known.term && g.Leader != 0 {
			c.leaders[g.Group] = termLeader{g.Term, g.Leader}
		}
	}
}

func (c *Client) takeCensus(ctx context.Context) (groupCensus, error) {
	for began := time.Now(); ; {
		census := groupCensus{opened: make(map[raft.StoreID]map[raft.GroupID]bool), leaders: make(map[raft.GroupID]termLeader)}
		groups, unreachable, err := c.collectGroups(ctx, census)
		if census.groups = groups; err != nil || unreachable == nil {
			return census, err
		}
		if time.Since(began) >= groupsWaitMax {
			return census, fmt.Errorf("%w: cannot list the cluster's groups: %w", ErrNotSent, unreachable)
		}
		select {
		case <-time.After(groupsRetryPause):
		case <-ctx.Done():
			return census, fmt.Errorf("%w: %w (cannot list the cluster's groups: %w)", ErrNotSent, context.Cause(ctx), unreachable)
		}
	}
}

// groupSurvey is one attempt to ask all servers for their groups.
type groupSurvey struct {
	client  *Client
	answers chan surveyAnswer
	asked   map[string]bool // by address
	pending int
	paging  atomic.Int32 // the pending servers that are sending their status in pages
}

type surveyAnswer struct {
	address string
	status  Status
	members []wire.ClientAddress
	paged   bool
	err     error
}

// ask requests the status of the server at address in the background, unless the survey has already done so.
func (s *groupSurvey) ask(ctx context.Context, address string) {
	if address == "" || s.asked[address] {
		return
	}
	s.asked[address] = true
	s.pending++
	go func() {
		limited, cancel := context.WithCancelCause(ctx)
		defer cancel(nil)
		timer := time.AfterFunc(s.client.dialTimeout(), func() { cancel(context.DeadlineExceeded) })
		defer timer.Stop()
		a := surveyAnswer{address: address}
		a.status, a.members, a.err = s.client.fetchStatusPages(limited, address, 0, func() {
			if timer.Reset(s.client.dialTimeout()); !a.paged {
				a.paged = true
				s.paging.Add(1)
			}
		})
		select {
		case s.answers <- a:
		case <-ctx.Done():
		}
	}()
}

// next returns the next answer. It fails if ctx ends, or if enough is closed and no server is still sending pages.
func (s *groupSurvey) next(ctx context.Context, enough <-chan struct{}) (a surveyAnswer, ok bool) {
	for {
		select {
		case a = <-s.answers:
			if a.paged {
				s.paging.Add(-1)
			}
			return a, true
		case <-enough:
			if enough = nil; s.paging.Load() == 0 {
				return a, false
			}
		case <-ctx.Done():
			return a, false
		}
	}
}

// collectGroups asks each server once. If no server answers, or ctx ends first, unreachable says why, and another
// attempt may succeed. Another attempt does not help after err. It notes each answer in census.
func (c *Client) collectGroups(ctx context.Context, census groupCensus) (groups []raft.GroupID, unreachable, err error) {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	s := &groupSurvey{client: c, answers: make(chan surveyAnswer), asked: make(map[string]bool)}
	addresses, err := c.knownAddresses()
	for _, address := range addresses {
		s.ask(ctx, address)
	}
	found := make(map[raft.GroupID]bool)
	var failures []error
	var enough chan struct{} // nil until a leader has answered
	for answered := false; err == nil; s.pending-- {
		if s.pending == 0 && !answered {
			return noServerAnswered(failures)
		}
		if s.pending == 0 {
			return slices.Sorted(maps.Keys(found)), nil, nil
		}
		a, ok := s.next(ctx, enough)
		if !ok && ctx.Err() != nil {
			return nil, errors.Join(append(failures, errors.New("not every server has answered"))...), nil
		} else if !ok {
			return slices.Sorted(maps.Keys(found)), nil, nil
		}
		if errors.Is(a.err, ErrResultTooLarge) || a.err != nil && a.paged {
			// This server runs, and probably hosts many groups. Skipping it could hide them all.
			err = fmt.Errorf("client: cannot list the groups of %s: %w", a.address, a.err)
		}
		if a.err != nil {
			failures = append(failures, fmt.Errorf("%s: %w", a.address, a.err))
			continue
		}
		answered = true
		census.note(&a.status)
		if leads := a.status.addGroupsTo(found); leads && enough == nil {
			over := make(chan struct{})
			enough = over
			defer time.AfterFunc(slowServerWaitWithin(ctx), func() { close(over) }).Stop()
		}
		for _, m := range a.members {
			if id := raft.ServerID(m.ID); id != a.status.Server && c.options.Addresses[id] == "" {
				s.ask(ctx, m.Address)
			}
		}
	}
	return nil, nil, err
}

// addGroupsTo adds the server's groups to the set, and reports whether the server leads one of them.
func (s *Status) addGroupsTo(set map[raft.GroupID]bool) (leads bool) {
	for _, id := range s.UnopenedGroups {
		set[id] = true
	}
	for _, g := range s.Groups {
		set[g.Group] = true
		leads = leads || g.Leader == s.Server
	}
	return leads
}

// openedGroups returns the groups whose replicas run on the server.
func (s *Status) openedGroups() map[raft.GroupID]bool {
	set := make(map[raft.GroupID]bool, len(s.Groups))
	for i := range s.Groups {
		set[s.Groups[i].Group] = s.Groups[i].Fenced == ""
	}
	return set
}

// noServerAnswered returns the results of collectGroups for a survey in which every request has failed.
func noServerAnswered(failures []error) (groups []raft.GroupID, unreachable, err error) {
	all := errors.Join(failures...)
	mayPass := func(err error) bool {
		return !errors.Is(err, ErrDenied) && !errors.Is(err, ErrCluster) && !errors.Is(err, ErrVersion)
	}
	if errors.Is(all, ErrDenied) || !slices.ContainsFunc(failures, mayPass) {
		return nil, nil, fmt.Errorf("client: cannot list the cluster's groups: %w", all)
	}
	return nil, all, nil
}

// slowServerWaitWithin shortens slowServerWait, so that most of the time of ctx is left for the caller's operation.
func slowServerWaitWithin(ctx context.Context) time.Duration {
	if deadline, ok := ctx.Deadline(); ok {
		return min(slowServerWait, time.Until(deadline)/2)
	}
	return slowServerWait
}

// knownAddresses returns the addresses from the options, and those that the client has learned since.
func (c *Client) knownAddresses() ([]string, error) {
	d := c.driver()
	d.mu.Lock()
	defer d.mu.Unlock()
	switch {
	case d.closed:
		return nil, ErrClosed
	case c.core == nil:
		return slices.Clone(c.hub.Load().mux.directory.all()), nil
	}
	return slices.Clone(c.core.addresses), nil
}

// ServerStatus returns the state of the server at the given client address. It makes one attempt on a connection of its
// own, and needs no leader. Status.Groups lists all groups that the server has opened. If Options.Group is set, it
// lists only that group, and is empty if the server has not opened it.
func (c *Client) ServerStatus(ctx context.Context, address string) (Status, error) {
	status, _, err := c.fetchStatus(ctx, address, c.options.Group)
	return status, err
}

// fetchStatus returns the state of a server with one group, or with all groups if group is 0. It also returns the
// members that the server knows.
func (c *Client) fetchStatus(ctx context.Context, address string, group raft.GroupID) (Status, []wire.ClientAddress, error) {
	return c.fetchStatusPages(ctx, address, group, func() {})
}

// fetchStatusPages is like fetchStatus. If the server sends its groups in pages, it calls onPage before each.
func (c *Client) fetchStatusPages(ctx context.Context, address string, group raft.GroupID, onPage func()) (Status, []wire.ClientAddress, error) {
	server := stream{client: c, address: address}
	defer server.close()
	if ctx.Err() != nil {
		return Status{}, nil, fmt.Errorf("%w: %w", ErrNotSent, context.Cause(ctx))
	}
	if err := server.connect(ctx); err != nil {
		return Status{}, nil, err
	}
	if group == 0 && server.hello.StatusPages {
		status, err := readStatusPages(ctx, &server, onPage)
		return status, server.hello.Members, err
	}
	answer, err := server.call(ctx, wire.ClientRequest{Method: wire.MethodStatus, Group: group})
	if errors.Is(err, ErrNoGroup) { // The caller still needs the part of the status that describes the server.
		request := wire.ClientRequest{Method: wire.MethodStatus}
		if server.hello.StatusPages {
			request = wire.ClientRequest{Method: wire.MethodStatusPage, Group: group}
		}
		answer, err = server.call(ctx, request)
	}
	if err != nil {
		return Status{}, nil, err
	}
	status, err := parseStatus(answer.Result)
	if other := func(id raft.GroupID) bool { return id != group }; group != 0 {
		status.Groups = slices.DeleteFunc(status.Groups, func(g GroupStatus) bool { return other(g.Group) })
		status.UnopenedGroups = slices.DeleteFunc(status.UnopenedGroups, other)
	}
	return status, server.hello.Members, err
}
