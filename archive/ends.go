package archive

import (
	"cmp"
	"context"
	"fmt"
	"maps"
	"slices"
	"strings"
	"sync"
	"time"

	shards "github.com/oarlock/oarlock/internal/catalog"
	"github.com/oarlock/oarlock/raft"
)

// A group that has lost its last objects has no gap: it only ends earlier than the others. So does a healthy group whose
// server has a wrong clock, or whose archiver is catching up. To distinguish these, the pieces of the first group and of the
// catalog record how far the other groups were archived.

// lagMax is how much earlier than the others an idle group may end. It is a minute by default.
func lagMax(interval time.Duration) time.Duration {
	return shardIdleIntervals*interval*3/2 + 15*time.Second
}

// groupEnds is what a piece records about other groups.
type groupEnds struct {
	Interval time.Duration `msgpack:"interval"`
	Stored   [][2]uint64   `msgpack:"stored"`            // a group, and an entry that was stored before the piece
	Stalled  []uint64      `msgpack:"stalled,omitempty"` // the shards and the first group, if their archivers make no progress
}

// progress collects how far the archivers of one cluster are. For the archive of a chosen group it is nil, and does nothing.
type progress struct {
	interval time.Duration

	mu     sync.Mutex
	groups map[raft.GroupID]groupProgress
}

// groupProgress has its times from this machine's monotonic clock.
type groupProgress struct {
	stored  raft.Index
	read    time.Time // when the archiver began to read the log, or last read it with success; zero while it waits for its turn
	steady  time.Time // since when it has done so without a long pause
	stalled bool      // the previous archiver has recorded that, and nothing was stored since
}

func (p *progress) change(group raft.GroupID, do func(*groupProgress)) {
	if p == nil {
		return
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	g := p.groups[group]
	do(&g)
	p.groups[group] = g
}

// note records that a group's archiver is working, and has stored the log up to an entry. Zero keeps the previous entry.
func (p *progress) note(group raft.GroupID, stored raft.Index) {
	p.change(group, func(g *groupProgress) {
		now := time.Now()
		if now.Sub(g.read) > lagMax(p.interval)/2 {
			g.steady = now
		}
		g.stored, g.read, g.stalled = max(g.stored, stored), now, g.stalled && stored == 0
	})
}

// noteWait records that a group waits for its turn to take a full backup, which is no fault.
func (p *progress) noteWait(group raft.GroupID) {
	p.change(group, func(g *groupProgress) { g.read = time.Time{} })
}

// noteFailure ends such a wait.
func (p *progress) noteFailure(group raft.GroupID) {
	p.change(group, func(g *groupProgress) { g.read = cmp.Or(g.read, time.Now()) })
}

// inherit keeps the records of the previous archiver, so that a restart does not hide a loss. ends may be nil.
func (p *progress) inherit(ends *groupEnds) {
	for _, pair := range cmp.Or(ends, &groupEnds{}).Stored {
		p.change(raft.GroupID(pair[0]), func(g *groupProgress) {
			g.stored, g.stalled = max(g.stored, raft.Index(pair[1])), slices.Contains(ends.Stalled, pair[0])
		})
	}
}

func (p *progress) forgetFormerShards(state *shards.State) {
	p.mu.Lock()
	defer p.mu.Unlock()
	maps.DeleteFunc(p.groups, func(group raft.GroupID, _ groupProgress) bool { return group > shards.Group && !isActive(state, group) })
}

// endsFor returns what the next piece of a group records, or nil. Only the catalog records the shards, because it is mostly idle.
func (p *progress) endsFor(own raft.GroupID) *groupEnds {
	if p == nil || own != raft.DefaultGroup && own != shards.Group {
		return nil
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	ends := &groupEnds{Interval: p.interval}
	// Count only the time in which this group was archived: after an outage, the shards need some time to follow it.
	overdue := p.groups[own].read.Add(-2 * lagMax(p.interval))
	for _, group := range slices.Sorted(maps.Keys(p.groups)) {
		g, isShard := p.groups[group], group > shards.Group
		if group == own || isShard && own != shards.Group {
			continue
		}
		ends.Stored = append(ends.Stored, [2]uint64{uint64(group), uint64(g.stored)})
		late := !g.read.IsZero() && g.read.Before(overdue) && p.groups[own].steady.Before(overdue)
		if (isShard || group == raft.DefaultGroup) && (late || g.stalled) { // Other groups may be closed.
			ends.Stalled = append(ends.Stalled, uint64(group))
		}
	}
	if len(ends.Stored) == 0 {
		return nil
	}
	return ends
}

// endRecords combines the newest records of the first group and of the catalog.
type endRecords struct {
	interval time.Duration // zero if there are no records, as in an archive of release 0.3.0
	stored   map[raft.GroupID]raft.Index
	stalled  []uint64
}

// add reads the last readable piece of a group.
func (e *endRecords) add(ctx context.Context, r *reader) error {
	for range edgeSegments {
		newest, ok := r.catalog.newestSegment()
		if !ok {
			break
		}
		ends := &groupEnds{}
		err := r.readSegment(ctx, newest, func(p *piece) error {
			ends = cmp.Or(p.others, &groupEnds{})
			return nil
		})
		if err != nil {
			if err := r.skip(ctx, err); err != nil {
				return err
			}
			continue
		}
		e.merge(ends)
		break
	}
	return nil
}

// addAround reads the readable pieces of a group that were written near a time.
func (e *endRecords) addAround(ctx context.Context, r *reader, t time.Time) error {
	near := lagMax(DefaultInterval)
	for _, o := range r.catalog.segments {
		if o.from.Sub(t) > near || t.Sub(o.to) > near {
			continue
		}
		err := r.readSegment(ctx, o, func(p *piece) error {
			e.merge(cmp.Or(p.others, &groupEnds{}))
			return nil
		})
		if err != nil {
			if err := r.skip(ctx, err); err != nil {
				return err
			}
			return e.addAround(ctx, r, t) // The segment may have been merged into another.
		}
	}
	return nil
}

func (e *endRecords) merge(ends *groupEnds) {
	e.interval, e.stalled = max(e.interval, ends.Interval), append(e.stalled, ends.Stalled...)
	for _, pair := range ends.Stored {
		group := raft.GroupID(pair[0])
		e.stored[group] = max(e.stored[group], raft.Index(pair[1]))
	}
}

func (e *endRecords) showsLoss(last object) bool { return last.last < e.stored[last.group] }

// lastObjects returns the object at which each of the groups ends. It leaves out the groups without objects.
func (l *listing) lastObjects(groups []raft.GroupID) (map[raft.GroupID]object, error) {
	found := map[raft.GroupID]object{}
	for _, group := range groups {
		c, err := l.catalog(group, nil)
		if err != nil {
			return nil, err
		}
		if newest, ok := c.newestSegment(); ok {
			found[group] = slices.MaxFunc(append(c.fulls, newest), compareEnds)
		} else if n := len(c.fulls); n > 0 {
			found[group] = c.fulls[n-1]
		}
	}
	return found, nil
}

// readEnds returns the records, and the last objects of the given groups, the first group and the catalog.
func readEnds(ctx context.Context, l *listing, groups []raft.GroupID) (*endRecords, map[raft.GroupID]object, error) {
	records, recorders := &endRecords{stored: map[raft.GroupID]raft.Index{}}, []raft.GroupID{0, shards.Group}
	for _, group := range recorders {
		r, err := openReader(l, group)
		if err == nil {
			err = records.add(ctx, r)
		}
		if err != nil && !lacksState(err) {
			return nil, nil, err
		}
	}
	groups = slices.Concat(recorders, groups)
	last, err := l.lastObjects(groups)
	if slices.ContainsFunc(slices.Collect(maps.Values(last)), records.showsLoss) {
		// Only a listing that began after the records were written must have their objects.
		if l, err = listAll(ctx, l.store); err == nil {
			last, err = l.lastObjects(groups)
		}
	}
	return records, last, err
}

// findEarlyEnds describes those of the groups whose newest state may be out of date, or returns "". proven means that the
// archive shows a fault. state names the shards, and may be nil.
func findEarlyEnds(ctx context.Context, l *listing, state *shards.State, groups []raft.GroupID) (text string, proven bool, err error) {
	if len(l.additionalGroups()) == 0 {
		return "", false, nil
	}
	records, last, err := readEnds(ctx, l, groups)
	if err != nil || len(last) == 0 {
		return "", false, err
	}
	end := slices.MaxFunc(slices.Collect(maps.Values(last)), func(a, b object) int { return a.to.Compare(b.to) }).to
	faults, doubts := records.judge(l, state, groups, last, end)
	return describeEarlyEnds(l.store, end, faults, doubts), len(faults) > 0, nil
}

// judge describes those of the groups that should reach end, but provably or possibly do not.
func (e *endRecords) judge(l *listing, state *shards.State, groups []raft.GroupID, last map[raft.GroupID]object, end time.Time) (faults, doubts []string) {
	for _, group := range groups {
		o, ok := last[group]
		// A loss alone is no fault: a copy of a growing archive can lack the last seconds of some groups.
		early := end.Sub(o.to) > lagMax(cmp.Or(e.interval, DefaultInterval))
		if !ok || !early && !e.showsLoss(o) {
			continue
		}
		name, isShard := fmt.Sprintf("group %d", o.group), state != nil && state.Record(group) != nil
		if isShard {
			name = state.Record(group).Name()
		}
		var why string
		switch {
		case e.showsLoss(o):
			why = fmt.Sprintf(" (its entries %d to %d were stored, and are missing)", o.last+1, e.stored[o.group])
		case (isShard || group == 0) && slices.Contains(e.stalled, uint64(o.group)):
			why = " (the archiver could not read or store its log; it may have had no majority)"
		case isShard && o.writer > last[shards.Group].writer && !slices.ContainsFunc(l.groups[group], isSegment):
			// This needs no records: the catalog's current archiver took the full backup, and stores a tail as soon as one begins.
			why = " (its whole log is missing)"
		}
		if line := fmt.Sprintf("%s ends at %s%s", name, formatTime(o.to), why); early && why != "" {
			faults = append(faults, line)
		} else {
			doubts = append(doubts, line)
		}
	}
	return faults, doubts
}

func isSegment(stored Object) bool {
	return strings.HasPrefix(stored.Name, kindTail) || strings.HasPrefix(stored.Name, kindLog)
}

func describeEarlyEnds(store Store, end time.Time, faults, doubts []string) string {
	const shown = 20
	lines := slices.Concat(faults, doubts)
	if len(lines) == 0 {
		return ""
	} else if len(lines) > shown {
		lines = append(lines[:shown], fmt.Sprintf("%d more groups end early", len(lines)-shown))
	}
	text := fmt.Sprintf("%s reaches %s, but %s; the newest state lacks any later writes to such a group",
		store, formatTime(end), strings.Join(lines, ", and "))
	if len(faults) == 0 {
		text += "; possible causes: lost objects, a group that is closed or has no majority, an archiver that was stopped, is catching up " +
			"or has a long interval, a wrong clock"
	}
	return text
}

// refuseEarlyEnds fails if the newest state was requested, and may be out of date for one of the groups.
func refuseEarlyEnds(ctx context.Context, l *listing, at Point, state *shards.State, groups ...raft.GroupID) error {
	if at.Index != 0 || !at.Time.IsZero() {
		return nil
	}
	text, _, err := findEarlyEnds(ctx, l, state, groups)
	if err != nil {
		return at.refuseLoss(fmt.Errorf("%w, perhaps: cannot check whether all groups reach the end of %s: %w", ErrEndsEarly, l.store, err))
	} else if text != "" {
		return at.refuseLoss(fmt.Errorf("%w: %s", ErrEndsEarly, text))
	}
	return nil
}

// refuseLoss returns loss, unless the point accepts it.
func (at Point) refuseLoss(loss error) error {
	if !at.Partial {
		return fmt.Errorf("%w; choose a time that all groups reach, or allow a partial restore", loss)
	}
	if at.Warn != nil {
		at.Warn(loss.Error())
	}
	return nil
}

// checkEnds returns an error if one of the selected groups provably ends early, and a warning if that is only possible.
func (s *selection) checkEnds(ctx context.Context, l *listing) (warning string, err error) {
	text, proven, err := findEarlyEnds(ctx, l, s.state, s.withFirstGroups(s.groups))
	if proven {
		return "", fmt.Errorf("archive: %s; if the cluster still runs, make sure that the group has a leader, and start or restart "+
			"the archiver; otherwise put any missing objects back, or restore a time that all groups reach", text)
	}
	return text, err
}

// withFirstGroups adds the first group and the catalog, if there is one, to some additional groups.
func (s *selection) withFirstGroups(groups []raft.GroupID) []raft.GroupID {
	if s.state == nil {
		return append([]raft.GroupID{0}, groups...)
	}
	return append([]raft.GroupID{0, shards.Group}, groups...)
}
