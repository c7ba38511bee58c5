package catalog

import (
	"cmp"
	"fmt"
	"slices"

	"github.com/oarlock/oarlock/internal/wire"
	"github.com/oarlock/oarlock/raft"
)

// After returns the state after a command. That is s itself if the command changes nothing or fails.
func (s *State) After(c Command) (*State, error) {
	e := edit{State: *s}
	e.Revision++
	e.LastID = max(e.LastID, Group)
	e.Servers, e.Sets, e.Groups = slices.Clone(s.Servers), slices.Clone(s.Sets), slices.Clone(s.Groups)
	if err := e.applyRequest(c); err != nil {
		return s, err
	}
	e.applyServerParts(c)
	if !e.changed {
		return s, nil
	}
	e.Groups = slices.DeleteFunc(e.Groups, func(r *Record) bool { return !r.IsCurrent() && len(r.Holders) == 0 })
	return &e.State, nil
}

// edit is the next state while a command builds it. Its Servers, Sets and Groups slices are copies, but the sets and
// records that they point to are shared with the old state.
type edit struct {
	State
	changed bool
}

func (e *edit) applyRequest(c Command) error {
	switch {
	case c.Create != nil:
		return e.create(*c.Create)
	case c.Delete != nil:
		return e.delete(*c.Delete)
	case c.Drain != nil:
		return e.drain(*c.Drain)
	case c.Move != nil:
		return e.move(*c.Move)
	case c.Recover != nil:
		return e.recover(*c.Recover)
	case c.Publish != 0:
		return e.publish(c.Publish)
	case c.Discard != 0:
		return e.discard(c.Discard)
	case c.Pause != nil:
		e.Paused, e.changed = *c.Pause, e.Paused != *c.Pause
	}
	return nil
}

func (e *edit) applyServerParts(c Command) {
	if c.Servers != nil {
		e.setServers(*c.Servers)
	}
	if r := c.Register; r != nil && e.Knows(r.Store) {
		if s := e.Server(r.Store.Server); !s.Registered || s.Zone != r.Zone || !slices.Equal(s.Kinds, r.Kinds) {
			s = e.editServer(r.Store.Server)
			s.Registered, s.Zone, s.Kinds = true, r.Zone, r.Kinds
		}
	}
	for i := 0; c.Reach != nil && i < len(e.Servers); i++ {
		if id := e.Servers[i].Store.Server; e.Servers[i].Down != slices.Contains(c.Reach.Down, id) {
			e.editServer(id).Down = !e.Servers[i].Down
		}
	}
	for _, p := range c.Place {
		e.place(p)
	}
	for _, r := range c.Reports {
		e.report(r)
	}
	for _, r := range c.Releases {
		if old := e.Record(r.Group); old != nil && old.IsLeaver(r.Store) && (old.Revision == r.Revision || old.Phase == Deleted && r.Revision == 0) {
			e.editRecord(r.Group).Holders = slices.DeleteFunc(slices.Clone(old.Holders), func(s Store) bool { return s == r.Store })
		}
	}
}

func (e *edit) editServer(id raft.ServerID) *Server {
	e.changed, e.ServersRevision = true, e.Revision
	return e.Server(id)
}

// editRecord replaces a record with a shallow copy, and returns the copy for editing. Its slices are shared with the
// old state, so the caller must replace them instead of modifying them.
func (e *edit) editRecord(id raft.GroupID) *Record {
	at, _ := e.findRecord(id)
	r := *e.Groups[at]
	r.Revision, e.Groups[at], e.changed = e.Revision, &r, true
	return &r
}

// addRecord adds a Creating group for a shard.
func (e *edit) addRecord(set *Set, shard int) *Record {
	e.LastID++
	r := &Record{ID: e.LastID, Set: set.Name, Kind: set.Kind, Shard: shard, Count: len(set.Groups), Phase: Creating, Revision: e.Revision}
	e.Groups, set.Groups[shard], e.changed = append(e.Groups, r), r.ID, true
	return r
}

func (e *edit) create(c Create) error {
	if err := c.Validate(); err != nil {
		return err
	}
	at, found := e.findSet(c.Name)
	if found {
		if s := e.Sets[at]; s.Kind != c.Kind || len(s.Groups) != c.Count || s.Replicas != c.Replicas {
			return fmt.Errorf("%w: %q has kind %q, %d shards and %d replicas; these never change, so choose another name",
				ErrSetExists, s.Name, s.Kind, len(s.Groups), s.Replicas)
		}
		return nil
	}
	if err := e.checkKind(c); err != nil {
		return err
	}
	set := &Set{ID: e.LastID + 1, Name: c.Name, Kind: c.Kind, Replicas: c.Replicas, Groups: make([]raft.GroupID, c.Count)}
	for shard := range c.Count {
		if r := e.addRecord(set, shard); c.Missing {
			r.Phase = Active
		}
	}
	e.Sets = slices.Insert(e.Sets, at, set)
	return nil
}

// checkKind returns an error if too few servers have registered a new set's kind. The set needs c.Replicas such servers
// or, in a smaller cluster, all servers that are not draining.
func (e *edit) checkKind(c Create) error {
	var lacking, silent []raft.ServerID
	accepting := 0
	for i := range e.Servers {
		switch s := &e.Servers[i]; {
		case s.Draining:
		case !s.Registered:
			silent = append(silent, s.Store.Server)
		case s.Accepts(c.Kind):
			accepting++
		default:
			lacking = append(lacking, s.Store.Server)
		}
	}
	switch needed := max(1, min(c.Replicas, accepting+len(lacking)+len(silent))); {
	case accepting >= needed:
		return nil
	case len(e.Servers) == 0:
		return fmt.Errorf("%w: the catalog does not know the servers", ErrEarly)
	case accepting+len(silent) >= needed:
		return fmt.Errorf("%w: servers %v have not reported their kinds; check that they run", ErrEarly, silent)
	case accepting == 0 && len(silent) == 0 && len(lacking) > 0:
		return fmt.Errorf("%w: no server has registered the kind %q; server %d has the kinds %q", ErrPlacement, c.Kind,
			lacking[0], e.Server(lacking[0]).Kinds)
	default:
		return fmt.Errorf("%w: too few servers have registered the kind %q; register it on servers %v", ErrPlacement, c.Kind, lacking)
	}
}

func (e *edit) delete(d Delete) error {
	at, found := e.findSet(d.Name)
	if !found || e.Sets[at].ID != d.ID {
		return fmt.Errorf("%w: %.80q", ErrNoSet, d.Name)
	}
	for _, r := range e.Groups {
		if r.Set == d.Name && r.Phase != Deleted {
			e.deleteGroup(r.ID)
		}
	}
	e.Sets = slices.Delete(e.Sets, at, at+1)
	return nil
}

func (e *edit) deleteGroup(id raft.GroupID) {
	r := e.editRecord(id)
	r.Phase, r.Wanted, r.Leader, r.Members, r.Seed = Deleted, nil, 0, nil, nil
}

func (e *edit) drain(d Drain) error {
	server := e.Server(d.Server)
	switch {
	case server == nil:
		return fmt.Errorf("%w: server %d is not a member", ErrPlacement, d.Server)
	case server.Draining != d.Cancel:
		return nil
	}
	for _, set := range e.Sets {
		others := 0
		for i := range e.Servers {
			if s := &e.Servers[i]; s != server && s.Accepts(set.Kind) {
				others++
			}
		}
		holds := func(id raft.GroupID) bool { return slices.Contains(e.Record(id).Wanted, d.Server) }
		if !d.Cancel && others < set.Replicas && slices.ContainsFunc(set.Groups, holds) {
			return fmt.Errorf("%w: the set %q needs %d servers, and only %d would remain; add a server first",
				ErrPlacement, set.Name, set.Replicas, others)
		}
	}
	e.editServer(d.Server).Draining = !d.Cancel
	return nil
}

func (e *edit) move(m Move) error {
	r, to := e.Record(m.Group), e.Server(m.To)
	refuse := func(format string, args ...any) error {
		return fmt.Errorf("%w: group %d: %s", ErrPlacement, m.Group, fmt.Sprintf(format, args...))
	}
	switch {
	case r == nil || r.Phase != Active:
		return refuse("it is not an active shard")
	case to == nil || to.Down || !to.Accepts(r.Kind):
		return refuse("server %d must be a reachable member that is not draining and has registered the kind %q", m.To, r.Kind)
	case m.From == 0 && !slices.Contains(r.Wanted, m.To):
		return refuse("server %d has no replica; its servers are %v", m.To, r.Wanted)
	case m.From == 0:
		e.editRecord(r.ID).Leader = m.To
		return nil
	case slices.Contains(r.Wanted, m.To) && !slices.Contains(r.Wanted, m.From):
		return nil
	case slices.Contains(r.Wanted, m.To) || !slices.Contains(r.Wanted, m.From):
		return refuse("its servers are %v, so it cannot move from %d to %d", r.Wanted, m.From, m.To)
	case e.IsMoving(r) || r.IsLeaver(to.Store):
		return refuse("its previous move has not ended; try again later")
	}
	p := Placement{Group: r.ID, Revision: r.Revision, Wanted: slices.Clone(r.Wanted), Leader: r.Leader}
	p.Wanted[slices.Index(p.Wanted, m.From)] = m.To
	slices.Sort(p.Wanted)
	if p.Leader == m.From {
		p.Leader = m.To
	}
	e.place(p)
	return nil
}

// setServers replaces the list of servers, unless c is empty or out of date. A server with an unchanged store keeps its
// zone, kinds and status. A server's new store becomes a holder of the active shards that want that server.
func (e *edit) setServers(c Servers) {
	if c.Cluster == e.Cluster && c.Index <= e.ServersIndex && len(e.Servers) > 0 || len(c.Members) == 0 {
		return
	}
	servers := make([]Server, len(c.Members))
	for i, m := range c.Members {
		if e.Knows(m.Store) {
			servers[i] = *e.Server(m.Store.Server)
		}
		servers[i].Store, servers[i].Address, servers[i].Voter = m.Store, m.Address, m.Voter
	}
	slices.SortFunc(servers, func(a, b Server) int { return cmp.Compare(a.Store.Server, b.Store.Server) })
	e.Servers, e.Cluster, e.ServersIndex, e.ServersRevision, e.changed = servers, c.Cluster, c.Index, e.Revision, true
	for _, r := range e.Groups {
		if holders := e.holdersOf(r); !slices.Equal(holders, r.Holders) {
			e.editRecord(r.ID).Holders = holders
		}
	}
}

// holdersOf computes a record's holders from its existing holders, its members and its wanted servers. It omits stores
// that no longer belong to the cluster.
func (e *edit) holdersOf(r *Record) []Store {
	holders := slices.Concat(r.Holders, r.Members)
	for _, id := range r.Wanted {
		if s := e.Server(id); s != nil && r.Phase == Active {
			holders = append(holders, s.Store)
		}
	}
	holders = slices.DeleteFunc(holders, func(s Store) bool { return !e.Knows(s) })
	slices.SortFunc(holders, func(a, b Store) int { return cmp.Compare(a.Server, b.Server) })
	return slices.Compact(holders)
}

func (e *edit) place(p Placement) {
	old := e.Record(p.Group)
	if old == nil || old.Revision != p.Revision || old.Phase > Active || !e.isPlaceable(old, p) {
		return
	}
	var r *Record
	if old.Phase == Creating && len(old.Members) > 0 {
		e.deleteGroup(old.ID)
		r = e.replaceGroup(old)
	} else {
		r = e.editRecord(old.ID)
	}
	r.Wanted, r.Leader = p.Wanted, p.Leader
	for i := 0; r.Phase == Creating && i < len(p.Wanted); i++ {
		r.Members = append(r.Members, e.Server(p.Wanted[i]).Store)
	}
	r.Holders = e.holdersOf(r)
}

// isPlaceable reports whether every wanted server exists, and whether each new one may take the group.
func (e *edit) isPlaceable(r *Record, p Placement) bool {
	for i, id := range p.Wanted {
		s := e.Server(id)
		if s == nil || i > 0 && id <= p.Wanted[i-1] || r.IsLeaver(s.Store) || !r.Needs(s.Store) && !s.Accepts(r.Kind) {
			return false
		}
	}
	return len(p.Wanted) > 0 && (p.Leader == 0 || slices.Contains(p.Wanted, p.Leader))
}

func (e *edit) report(c Report) {
	old := e.Record(c.Group)
	if old == nil || old.Phase > Active || len(old.Members) == 0 || !slices.ContainsFunc(c.Members, e.Knows) {
		return
	}
	if !old.At.Before(c.At) && !e.IsLost(old) {
		return
	}
	r := e.editRecord(c.Group)
	if r.Phase == Creating && slices.Contains(r.Wanted, c.Leader) {
		r.Leader = c.Leader
	}
	r.Phase, r.Members, r.MembersIndex, r.At = Active, c.Members, c.MembersIndex, c.At
	r.Holders = e.holdersOf(r)
}

var errUnknownCommand = fmt.Errorf("%w: the catalog does not know this command", wire.ErrMalformed)
