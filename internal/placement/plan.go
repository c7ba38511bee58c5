// Package placement decides where shards belong, and what each server must do to get them there (design/shards.md#moves).
// It does no I/O, reads no clock and starts no goroutines, so that a simulator can drive it. Package shardhost runs it.
//
// Plan computes wishes from the catalog. A Reconciler runs on every server, compares its replicas with the catalog, and
// returns the Steps that remove the difference. On the catalog's leader it is also the *controller*, which calls Plan.
package placement

import (
	"cmp"
	"slices"

	"github.com/oarlock/oarlock/internal/catalog"
	"github.com/oarlock/oarlock/internal/wire"
	"github.com/oarlock/oarlock/raft"
)

// MovesMax is how many shard moves a server takes part in at a time. It equals the server's limit on concurrent snapshot
// downloads.
const MovesMax = 4

// batchMax limits the number of placements, or of reports and releases, in one command to the catalog.
const batchMax = 2048

// Plan returns the next changes of the wishes, with at most movesMax moves for each server.
//
// Shards get all their replicas first. After that, a replica or a leader moves only if that improves the balance. The
// criteria, in order of priority, are: a majority in the catalog's main zone if it has one, fewer of a shard's replicas in
// the same zone, a more even spread of its set over the servers, and a more even spread of all sets. Every move is a strict
// improvement, so balancing terminates.
//
// A server on which new replicas fail gets one only if a shard needs it and has no other server.
func Plan(state *catalog.State, movesMax int) []catalog.Placement {
	return plan(state, planOptions{movesMax: movesMax, hints: hintsOf(state)})
}

// planOptions holds what a plan depends on besides the catalog's records.
type planOptions struct {
	movesMax int
	hints    map[catalog.Hint]bool
	dead     raft.ServerID // a server that is down, and whose replicas other servers should take; 0 if there is none
	level    uint64        // that of the default group
	restored bool          // the cluster has gone back to an earlier state, so the catalog may never have heard of a lost set
}

func plan(state *catalog.State, o planOptions) []catalog.Placement {
	view := *state
	view.Servers = slices.Clone(state.Servers)
	for i := range view.Servers {
		s := &view.Servers[i]
		s.Draining = s.Draining || o.hints[catalog.Hint{Server: s.Store.Server}]
	}
	p := newPlanner(&view, o)
	for _, pass := range []func(*wish){p.complete, p.replaceDead, p.balanceReplicas, p.chooseLeader} {
		for i := range p.wishes {
			pass(&p.wishes[i])
		}
	}
	var changes []catalog.Placement
	for _, w := range p.wishes {
		if r := w.record; (w.renew || w.leader != r.Leader || !slices.Equal(w.wanted, r.Wanted)) && len(changes) < batchMax {
			changes = append(changes, catalog.Placement{Group: r.ID, Revision: r.Revision, Wanted: w.wanted, Leader: w.leader})
		}
	}
	return changes
}

// wish is the plan for one group.
type wish struct {
	record *catalog.Record
	set    *catalog.Set
	wanted []raft.ServerID
	leader raft.ServerID
	moving bool
	renew  bool // the bootstrap cannot complete, so the shard needs a new group
}

// share counts the replicas or the leaders of each server.
type share struct {
	total map[raft.ServerID]int
	bySet map[setOnServer]int
}

type setOnServer struct {
	set    *catalog.Set
	server raft.ServerID
}

func (s share) add(set *catalog.Set, server raft.ServerID, n int) {
	s.total[server] += n
	s.bySet[setOnServer{set, server}] += n
}

func (s share) of(set *catalog.Set, server raft.ServerID) int {
	return s.bySet[setOnServer{set, server}]
}

// gain rates moving one replica or leader between two servers, for the given set and for all sets together. A positive
// value means that the servers' counts become more even, and a negative value that they become less even.
func (s share) gain(set *catalog.Set, from, to raft.ServerID) (inSet, total int) {
	return s.of(set, from) - s.of(set, to) - 1, s.total[from] - s.total[to] - 1
}

type planner struct {
	planOptions
	state             *catalog.State
	mainZone          string // see catalog.State.MainZone
	wishes            []wish // the plan for each group, least recently changed group first
	replicas, leaders share
	moves             map[raft.ServerID]int
	sorted            map[*catalog.Set][]*catalog.Server // caches the results of emptiestFirst; cleared by setWanted
	beginsHigh        map[*catalog.Set]bool              // caches the results of mustBeginHigh
}

func newPlanner(state *catalog.State, o planOptions) *planner {
	p := &planner{planOptions: o, state: state, moves: make(map[raft.ServerID]int), sorted: make(map[*catalog.Set][]*catalog.Server)}
	p.mainZone, p.beginsHigh = state.MainZone(), make(map[*catalog.Set]bool)
	for _, s := range []*share{&p.replicas, &p.leaders} {
		s.total, s.bySet = make(map[raft.ServerID]int), make(map[setOnServer]int)
	}
	for _, r := range state.Groups {
		if r.Phase != catalog.Creating && r.Phase != catalog.Active || state.IsLost(r) {
			continue
		}
		w := wish{record: r, set: state.Set(r.Set), wanted: r.Wanted, leader: r.Leader, moving: state.IsMoving(r)}
		for _, id := range w.wanted {
			p.replicas.add(w.set, id, 1)
		}
		p.leaders.add(w.set, w.leader, 1)
		p.countMoves(&w, 1)
		p.wishes = append(p.wishes, w)
	}
	slices.SortStableFunc(p.wishes, func(a, b wish) int { return cmp.Compare(a.record.Revision, b.record.Revision) })
	return p
}

func (p *planner) isUp(id raft.ServerID) bool {
	s := p.state.Server(id)
	return s != nil && !s.Down
}

func (p *planner) isMember(w *wish, id raft.ServerID) bool {
	s := p.state.Server(id)
	return s != nil && slices.Contains(w.record.Members, s.Store)
}

// hasQuorum reports whether a majority of the group's members is reachable.
func (p *planner) hasQuorum(w *wish) bool {
	up := 0
	for _, m := range w.record.Members {
		if p.state.Knows(m) && p.isUp(m.Server) {
			up++
		}
	}
	return 2*up > len(w.record.Members)
}

// countMoves adds n to p.moves for each server that the group's move adds or removes. It skips a group without a
// reachable majority, which cannot move and must not block other moves.
func (p *planner) countMoves(w *wish, n int) {
	if !w.moving || !p.hasQuorum(w) {
		return
	}
	for _, id := range w.wanted {
		if !p.isMember(w, id) {
			p.moves[id] += n
		}
	}
	for _, m := range w.record.Members {
		if !slices.Contains(w.wanted, m.Server) {
			p.moves[m.Server] += n
		}
	}
}

func (p *planner) setWanted(w *wish, wanted []raft.ServerID) {
	clear(p.sorted)
	p.countMoves(w, -1)
	for _, id := range w.wanted {
		p.replicas.add(w.set, id, -1)
	}
	w.wanted, w.moving = slices.Sorted(slices.Values(wanted)), w.record.Phase == catalog.Active
	for _, id := range w.wanted {
		p.replicas.add(w.set, id, 1)
	}
	p.countMoves(w, 1)
}

// canTake reports whether a server can become a member of the group now.
func (p *planner) canTake(w *wish, s *catalog.Server) bool {
	return !s.Down && s.Accepts(w.record.Kind) && !w.record.IsLeaver(s.Store) && (!p.fails(w, s.Store.Server) || !p.mayShrink(w))
}

// mayShrink reports whether a removal waits for the group, and a running member remains. The group then does without a
// server that fails, which would delay the removal for ever.
func (p *planner) mayShrink(w *wish) bool {
	remains := func(m catalog.Store) bool { return !p.awaitsRemoval(m) && p.state.Knows(m) && p.isUp(m.Server) }
	return slices.ContainsFunc(w.record.Members, p.awaitsRemoval) && slices.ContainsFunc(w.record.Members, remains)
}

func (p *planner) awaitsRemoval(m catalog.Store) bool { return p.hints[catalog.Hint{Server: m.Server}] }

// fails reports whether a new replica of the group is expected to fail on a server.
func (p *planner) fails(w *wish, id raft.ServerID) bool {
	return p.hints[catalog.Hint{Server: id, Kind: w.record.Kind}] && (w.record.Phase != catalog.Active || !p.isMember(w, id))
}

// hasBetter reports whether a wanted server fails, and one that does not could take its place.
func (p *planner) hasBetter(w *wish, id raft.ServerID) bool {
	if !p.fails(w, id) {
		return false
	}
	other := p.bestAddition(w, w.wanted)
	return other != nil && !p.fails(w, other.Store.Server)
}

// zoneCost rates s as an addition to a shard's servers, apart from the server `except`. It counts the servers that share
// a zone with s. While they lack a majority in the main zone, a server elsewhere costs more than any such count.
func (p *planner) zoneCost(w *wish, servers []raft.ServerID, s *catalog.Server, except raft.ServerID) (cost int) {
	inMain := 0
	for _, id := range servers {
		other := p.state.Server(id)
		if id == except || other == nil || other.Zone == "" {
			continue
		}
		if other.Zone == s.Zone {
			cost++
		}
		if other.Zone == p.mainZone {
			inMain++
		}
	}
	if p.mainZone != "" && s.Zone != p.mainZone && 2*inMain <= w.set.Replicas {
		cost += len(p.state.Servers)
	}
	return cost
}

// bestAddition returns the best server to add to wanted, or nil. It prefers a current member, which needs no copy of
// the data, then a server that does not fail, then the lowest zoneCost, and then the server with the fewest replicas.
func (p *planner) bestAddition(w *wish, wanted []raft.ServerID) (best *catalog.Server) {
	var bestCost [4]int
	for i := range p.state.Servers {
		s, id := &p.state.Servers[i], p.state.Servers[i].Store.Server
		stays := w.record.Phase == catalog.Active && p.isMember(w, id) && !s.Draining && id != p.dead
		if slices.Contains(wanted, id) || !stays && !p.canTake(w, s) {
			continue
		}
		cost := [4]int{1, p.zoneCost(w, wanted, s, 0), p.replicas.of(w.set, id), p.replicas.total[id]}
		if stays {
			cost[0] = 0
		} else if p.fails(w, id) {
			cost[0] = 2
		}
		if best == nil || slices.Compare(cost[:], bestCost[:]) < 0 {
			best, bestCost = s, cost
		}
	}
	return best
}

// keeps reports whether a wanted server stays in the wish. A member keeps its replica even if it is down or has a new store
// that works. Only an operator's command or replaceDead replaces such a member.
func (p *planner) keeps(w *wish, id raft.ServerID) bool {
	s, had := p.state.Server(id), slices.ContainsFunc(w.record.Members, func(m catalog.Store) bool { return m.Server == id })
	return s != nil && !s.Draining && (had || p.canTake(w, s)) && (had && s.Down || !p.hasBetter(w, id))
}

// complete plans a group's missing replicas, and replacements for replicas on draining or removed servers.
func (p *planner) complete(w *wish) {
	if w.record.Phase == catalog.Creating {
		p.chooseInitialMembers(w)
		return
	}
	wanted := slices.DeleteFunc(slices.Clone(w.wanted), func(id raft.ServerID) bool { return !p.keeps(w, id) })
	postponed := false
	for len(wanted) < w.set.Replicas {
		s := p.bestAddition(w, wanted)
		if s == nil {
			break
		}
		if id := s.Store.Server; !p.isMember(w, id) && (p.moves[id] >= p.movesMax || !p.hasQuorum(w)) {
			postponed = true
			break
		}
		wanted = append(wanted, s.Store.Server)
	}
	switch {
	case p.mayShrink(w) && p.hasQuorum(w):
		postponed = false // Shrink now and grow later, or a forced removal would last until all shards are copied.
	case postponed && !w.moving && slices.ContainsFunc(w.record.Members, p.awaitsRemoval):
		return // Move all replicas at once, or the group would shrink to the first new one.
	}
	wanted = p.withUnreplaced(w, wanted, postponed)
	slices.Sort(wanted)
	if postponed && !w.moving && len(wanted) < len(w.wanted) || slices.Equal(wanted, w.wanted) {
		return
	}
	p.setWanted(w, wanted)
}

// withUnreplaced keeps a draining server in the wish until another can take its replica, but never enlarges the wish for it.
// Its removal may be under way, and the wish and the members would then keep changing to match each other.
//
// If a server's removal waits, and no other will take the replica, the shard does without it, unless no running one remains.
func (p *planner) withUnreplaced(w *wish, wanted []raft.ServerID, postponed bool) []raft.ServerID {
	remains := slices.ContainsFunc(wanted, p.isUp) || p.mayShrink(w)
	for _, m := range w.record.Members {
		stays := len(wanted) < len(w.wanted)
		if !postponed && p.awaitsRemoval(m) {
			stays = !remains
		}
		if stays && len(wanted) < w.set.Replicas && p.state.Knows(m) && !slices.Contains(wanted, m.Server) {
			wanted = append(wanted, m.Server)
		}
	}
	return wanted
}

// replaceDead gives the replica of the dead server to another one, if any can take it now. The wish keeps its size.
func (p *planner) replaceDead(w *wish) {
	if w.record.Phase != catalog.Active || !slices.Contains(w.wanted, p.dead) || !p.hasQuorum(w) {
		return
	}
	others := slices.DeleteFunc(slices.Clone(w.wanted), func(id raft.ServerID) bool { return id == p.dead })
	if s := p.bestAddition(w, others); s != nil && !p.fails(w, s.Store.Server) && p.moves[s.Store.Server] < p.movesMax {
		p.setWanted(w, append(others, s.Store.Server))
	}
}

// chooseInitialMembers places a new group on reachable servers, unless its chosen members are all still usable. It
// changes nothing until it finds servers for a majority of the replicas that the group can have in this cluster.
func (p *planner) chooseInitialMembers(w *wish) {
	unusable := func(m catalog.Store) bool {
		return !p.state.Knows(m) || !p.canTake(w, p.state.Server(m.Server)) || p.hasBetter(w, m.Server)
	}
	if len(w.record.Members) > 0 && !slices.ContainsFunc(w.record.Members, unusable) {
		return
	}
	var wanted []raft.ServerID
	for s := p.bestAddition(w, wanted); s != nil && len(wanted) < w.set.Replicas; s = p.bestAddition(w, wanted) {
		wanted = append(wanted, s.Store.Server)
	}
	possible := 0
	for i := range p.state.Servers {
		if s := &p.state.Servers[i]; s.Accepts(w.record.Kind) || !s.Registered {
			possible++
		}
	}
	if 2*len(wanted) > min(possible, w.set.Replicas) {
		p.setWanted(w, wanted)
		w.renew = true
		p.chooseCreator(w)
	}
}

// chooseCreator gives a new group a preferred leader if it must begin high. See catalog.Record.BeginsHigh.
func (p *planner) chooseCreator(w *wish) {
	p.leaders.add(w.set, w.leader, -1)
	w.leader = 0
	if p.mustBeginHigh(w.set) {
		w.leader = slices.MinFunc(w.wanted, func(a, b raft.ServerID) int { return p.leaders.of(w.set, a) - p.leaders.of(w.set, b) })
	}
	p.leaders.add(w.set, w.leader, 1)
}

func (p *planner) mustBeginHigh(set *catalog.Set) bool {
	if _, known := p.beginsHigh[set]; !known {
		p.beginsHigh[set] = p.level >= wire.LevelHighShards && (p.restored || p.state.MayReplaceDeleted(set))
	}
	return p.beginsHigh[set]
}

// isSettled reports whether a group may be moved for balancing: balancing is not paused, the group is active and not
// moving, and its servers are up.
func (p *planner) isSettled(w *wish) bool {
	return !p.state.Paused && w.record.Phase == catalog.Active && !w.moving &&
		!slices.ContainsFunc(w.wanted, func(id raft.ServerID) bool { return !p.isUp(id) })
}

// emptiestFirst returns the servers, sorted by how many replicas of the set they have, and then by their total.
func (p *planner) emptiestFirst(set *catalog.Set) []*catalog.Server {
	if p.sorted[set] == nil {
		for i := range p.state.Servers {
			p.sorted[set] = append(p.sorted[set], &p.state.Servers[i])
		}
		slices.SortStableFunc(p.sorted[set], func(a, b *catalog.Server) int {
			inSet, total := p.replicas.gain(set, a.Store.Server, b.Store.Server)
			return cmp.Or(inSet+1, total+1)
		})
	}
	return p.sorted[set]
}

// balanceReplicas plans the move of one replica that improves the balance most. If a server of that move is busy, it
// plans nothing, because a worse move would have to be corrected later.
func (p *planner) balanceReplicas(w *wish) {
	if !p.isSettled(w) {
		return
	}
	var best [4]int
	var bestFrom, bestTo raft.ServerID
	for _, from := range w.wanted {
		saved := p.zoneCost(w, w.wanted, p.state.Server(from), from)
		for _, s := range p.emptiestFirst(w.set) {
			to, gain := s.Store.Server, [4]int{saved}
			gain[1], gain[2] = p.replicas.gain(w.set, from, to)
			if slices.Compare(gain[:3], []int{0, 0, 0}) <= 0 {
				break // A move to this server cannot help in any zone, and the later servers are fuller.
			}
			if slices.Contains(w.wanted, to) || !p.canTake(w, s) || p.fails(w, to) {
				continue
			}
			gain[0] -= p.zoneCost(w, w.wanted, s, from)
			if slices.Compare(gain[:3], []int{0, 0, 0}) <= 0 {
				continue
			}
			if p.moves[from] < p.movesMax && p.moves[to] < p.movesMax {
				gain[3] = 1
			}
			if slices.Compare(gain[:], best[:]) > 0 {
				best, bestFrom, bestTo = gain, from, to
			}
		}
	}
	if best[3] == 1 {
		wanted := slices.Clone(w.wanted)
		wanted[slices.Index(wanted, bestFrom)] = bestTo
		p.setWanted(w, wanted)
	}
}

// chooseLeader replaces a preferred leader that is leaving, or that leads too many groups. A preferred leader that is
// merely down is kept, so that it leads its groups again when it returns.
func (p *planner) chooseLeader(w *wish) {
	current := p.state.Server(w.leader)
	leaving := current == nil || current.Draining || !slices.Contains(w.wanted, w.leader)
	if w.record.Phase != catalog.Active || !leaving && !p.isSettled(w) {
		return
	}
	var best raft.ServerID
	var bestGain [2]int
	for _, id := range w.wanted {
		var gain [2]int
		gain[0], gain[1] = p.leaders.gain(w.set, w.leader, id)
		if s := p.state.Server(id); s != nil && !s.Down && !s.Draining && (best == 0 || slices.Compare(gain[:], bestGain[:]) > 0) {
			best, bestGain = id, gain
		}
	}
	if leaving || slices.Compare(bestGain[:], []int{0, 0}) > 0 {
		p.leaders.add(w.set, w.leader, -1)
		p.leaders.add(w.set, best, 1)
		w.leader = best
	}
}
