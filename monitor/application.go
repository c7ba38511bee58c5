package monitor

import (
	"cmp"
	"context"
	"maps"
	"net/http"
	"slices"
	"strconv"
	"sync"
	"time"

	"github.com/oarlock/oarlock/internal/catalog"
	"github.com/oarlock/oarlock/internal/internals"
	"github.com/oarlock/oarlock/internal/node/health"
	"github.com/oarlock/oarlock/internal/wire"
	"github.com/oarlock/oarlock/raft"
	"github.com/oarlock/oarlock/server"
)

// usageWait is how long a scrape waits for busy state machines, before it takes their previous numbers.
const usageWait = 100 * time.Millisecond

// usageOwner is a group, or else all of the server's shards of one kind.
type usageOwner struct {
	Group raft.GroupID
	Kind  string
}

func (o usageOwner) labels(more ...string) []string {
	group := ""
	if o.Group != 0 {
		group = strconv.FormatUint(uint64(o.Group), 10)
	}
	return append([]string{group, o.Kind}, more...)
}

// usageKey identifies a command or a table.
type usageKey struct {
	usageOwner
	name string
}

func compareUsageKeys(a, b usageKey) int {
	return cmp.Or(cmp.Compare(a.Kind, b.Kind), cmp.Compare(a.Group, b.Group), cmp.Compare(a.name, b.name))
}

// applicationUsage adds up the commands of shards as shardWork does, so that no total drops when a replica leaves.
type applicationUsage struct {
	mu       sync.Mutex // held while the usage is read and added, so that it is added in order
	last     map[raft.GroupID][]wire.CommandUsage
	ofShards map[usageKey]wire.CommandUsage
}

// usageView is the response of /application.
type usageView struct {
	Commands []commandView
	Tables   []tableView
}

type commandView struct {
	usageOwner
	wire.CommandUsage
}

type tableView struct {
	usageOwner
	wire.TableSize
}

func (u *applicationUsage) read(ctx context.Context, s *server.Server) usageView {
	ctx, cancel := context.WithTimeout(ctx, usageWait)
	defer cancel()
	u.mu.Lock()
	defer u.mu.Unlock()
	all, state := internals.Of(s).Usage(ctx), health.Catalog(s)
	return u.add(all, func(id raft.GroupID) (owner usageOwner, isKnown bool) {
		if state == nil || id < catalog.Group {
			return usageOwner{Group: id}, id < catalog.Group
		}
		if r := state.Record(id); r != nil {
			return usageOwner{Kind: r.Kind}, true
		}
		return owner, false
	})
}

func (u *applicationUsage) add(all map[raft.GroupID]wire.Usage, ownerOf func(raft.GroupID) (usageOwner, bool)) (view usageView) {
	if u.ofShards == nil {
		u.ofShards = map[usageKey]wire.CommandUsage{}
	}
	last := u.last
	u.last = map[raft.GroupID][]wire.CommandUsage{}
	commands, tables := map[usageKey]wire.CommandUsage{}, map[usageKey]wire.TableSize{}
	for id, usage := range all {
		owner, isKnown := ownerOf(id)
		if !isKnown {
			continue
		}
		for _, t := range usage.Tables {
			key := usageKey{owner, t.Name}
			tables[key] = wire.TableSize{Name: t.Name, Rows: tables[key].Rows + t.Rows, Bytes: tables[key].Bytes + t.Bytes}
		}
		if owner.Group == 0 {
			u.addShard(owner, last[id], usage.Commands)
			u.last[id] = usage.Commands
			continue
		}
		for _, c := range usage.Commands {
			commands[usageKey{owner, c.Name}] = c
		}
	}
	maps.Copy(commands, u.ofShards)
	for _, key := range slices.SortedFunc(maps.Keys(commands), compareUsageKeys) {
		view.Commands = append(view.Commands, commandView{key.usageOwner, commands[key]})
	}
	for _, key := range slices.SortedFunc(maps.Keys(tables), compareUsageKeys) {
		view.Tables = append(view.Tables, tableView{key.usageOwner, tables[key]})
	}
	return view
}

// addShard adds what a shard has counted since before. A state machine always lists its commands in the same order.
func (u *applicationUsage) addShard(owner usageOwner, before, now []wire.CommandUsage) {
	isSameReplica := slices.EqualFunc(before, now, func(a, b wire.CommandUsage) bool {
		hasGrown := a.Executed <= b.Executed && a.Refused <= b.Refused && a.Nanos <= b.Nanos
		return a.Name == b.Name && hasGrown
	})
	if !isSameReplica { // The replica is new, or has left this server and returned.
		before = make([]wire.CommandUsage, len(now))
	}
	for i, c := range now {
		sum := u.ofShards[usageKey{owner, c.Name}]
		u.ofShards[usageKey{owner, c.Name}] = wire.CommandUsage{
			Name: c.Name, Executed: sum.Executed + c.Executed - before[i].Executed,
			Refused: sum.Refused + c.Refused - before[i].Refused, Nanos: sum.Nanos + c.Nanos - before[i].Nanos,
		}
	}
}

// ofGroups leaves out the groups that are not listed. It keeps the shards.
func (v usageView) ofGroups(groups []server.GroupStatus) usageView {
	listed := map[raft.GroupID]bool{0: true}
	for i := range groups {
		listed[groups[i].Group] = true
	}
	v.Commands = slices.DeleteFunc(v.Commands, func(c commandView) bool { return !listed[c.Group] })
	v.Tables = slices.DeleteFunc(v.Tables, func(t tableView) bool { return !listed[t.Group] })
	return v
}

func (s metricSink) collectUsage(v usageView) {
	for _, c := range v.Commands {
		s.send(calls, float64(c.Executed), c.labels(c.Name, "executed")...)
		s.send(calls, float64(c.Refused), c.labels(c.Name, "refused")...)
		s.send(callSeconds, time.Duration(c.Nanos).Seconds(), c.labels(c.Name)...)
	}
	for _, t := range v.Tables {
		s.send(tableRows, float64(t.Rows), t.labels(t.Name)...)
		s.send(tableBytes, float64(t.Bytes), t.labels(t.Name)...)
	}
}

func (h *handler) serveApplication(w http.ResponseWriter, r *http.Request) {
	view := h.usage.read(r.Context(), h.server)
	if r.URL.Query().Has("brief") {
		view = view.ofGroups([]server.GroupStatus{{Status: raft.Status{Group: cmp.Or(chosenGroup(r), raft.DefaultGroup)}}})
	}
	h.censor().writeJSON(w, view)
}
