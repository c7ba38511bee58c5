package archive

import (
	"cmp"
	"context"
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/oarlock/oarlock/raft"
)

// catalog is the parsed list of an archive's objects. It is unrelated to the catalog of shards.
type catalog struct {
	owner owner // the archived cluster and group; zero if there are no objects
	// fulls and segments are the usable objects, in log order. The field all also includes the unusable objects.
	fulls, segments, all []object
	runs                 []span   // the parts of the log that have no gap, in ascending order
	otherFiles           []string // the names of the objects that are not part of an archive
	// replaced has the first entry after each forced replacement of the state. No restore executes such an entry.
	replaced   []raft.Index
	retentions []Object // the notes of the retention
	revoked    []Object // the notes of revoked names
}

// span is an inclusive range of log indexes. Each index stands for the state after that entry.
type span struct{ first, last raft.Index }

func (s span) contains(index raft.Index) bool { return s.first <= index && index <= s.last }

// readCatalog lists the archive of one group. unusable holds the names of the objects that must not be relied on.
func readCatalog(ctx context.Context, store Store, unusable map[string]error) (*catalog, error) {
	l, err := listConsistently(ctx, store, kindTail)
	if err != nil {
		return nil, err
	}
	return l.catalog(0, unusable)
}

// catalog returns the objects of an additional group, or those without a group's prefix for group 0.
func (l *listing) catalog(group raft.GroupID, unusable map[string]error) (*catalog, error) {
	c := &catalog{}
	for _, stored := range l.groups[group] {
		o, ok := parseName(stored)
		switch {
		case group != 0 && isMarker(stored.Name):
			continue
		case parseNote(noteRevoked, stored.Name) != 0:
			c.revoked = append(c.revoked, stored)
			continue
		case isNote(stored.Name):
			if index := parseNote(noteReplaced, stored.Name); index != 0 {
				c.replaced = append(c.replaced, raft.Index(index))
			} else {
				c.retentions = append(c.retentions, stored)
			}
			continue
		case !ok:
			c.otherFiles = append(c.otherFiles, stored.Name)
			continue
		case len(c.all) > 0 && o.owner != c.owner:
			return nil, fmt.Errorf("%w: %s has objects of %s and of %s; their names end with the cluster id and the group: "+
				"move those of one group elsewhere", ErrForeign, l.storeOf(group), c.owner, o.owner)
		}
		c.owner, c.all = o.owner, append(c.all, o)
	}
	slices.SortFunc(c.all, compareObjects)
	return c.without(unusable), nil
}

// without returns a copy of the catalog in which exactly the named objects are unusable.
func (c *catalog) without(unusable map[string]error) *catalog {
	usable := *c
	usable.fulls, usable.segments, usable.runs = nil, nil, nil
	for _, o := range c.all {
		switch {
		case len(unusable) > 0 && unusable[o.name()] != nil:
		case o.kind == kindFull:
			usable.fulls = append(usable.fulls, o)
		default:
			usable.addSegment(o)
		}
	}
	return &usable
}

func compareObjects(a, b object) int {
	return cmp.Or(cmp.Compare(a.after, b.after), cmp.Compare(a.last, b.last), a.to.Compare(b.to),
		cmp.Compare(a.writer, b.writer), cmp.Compare(a.number, b.number))
}

func (c *catalog) addSegment(o object) {
	c.segments = append(c.segments, o)
	if n := len(c.runs); n > 0 && o.after <= c.runs[n-1].last {
		c.runs[n-1].last = max(c.runs[n-1].last, o.last)
	} else {
		c.runs = append(c.runs, span{o.after, o.last})
	}
}

// end returns the highest index that any object has, usable or not.
func (c *catalog) end() (end raft.Index) {
	for _, o := range c.all {
		end = max(end, o.last)
	}
	return end
}

// reach returns the last state that the archived log leads to from the state at index, without a gap or a replacement of
// the state. If no entry follows, it returns index.
func (c *catalog) reach(index raft.Index) raft.Index {
	last := index
	for _, run := range c.runs {
		if run.contains(index) {
			last = run.last
		}
	}
	for _, first := range c.replaced {
		if index < first {
			last = min(last, first-1)
		}
	}
	return last
}

// restorable returns the states that can be restored, in ascending order.
func (c *catalog) restorable() (all []span) {
	for _, full := range c.fulls {
		if n := len(all); n == 0 || full.last > all[n-1].last {
			all = append(all, span{full.last, c.reach(full.last)})
		}
	}
	return all
}

// baseFor returns the newest full backup at or before index, and whether the archived log has no gap from there to index.
func (c *catalog) baseFor(index raft.Index) (object, bool) {
	for _, full := range slices.Backward(c.fulls) {
		if full.last <= index {
			return full, c.reach(full.last) >= index
		}
	}
	return object{}, false
}

// segmentAfter returns the segment that contains entry index+1. If several do, it returns the one that ends last.
func (c *catalog) segmentAfter(index raft.Index) (best object, ok bool) {
	for _, o := range c.segments {
		if o.after > index {
			break
		}
		if o.last > max(index, best.last) {
			best, ok = o, true
		}
	}
	return best, ok
}

// segmentsOf returns the segments that overlap the given ranges, and may therefore record the times of their states.
func (c *catalog) segmentsOf(states ...span) (found []object) {
	for _, o := range c.segments {
		if slices.ContainsFunc(states, func(s span) bool { return o.last >= s.first && o.after <= s.last }) {
			found = append(found, o)
		}
	}
	return found
}

// newestSegment returns the segment at which the log ends.
func (c *catalog) newestSegment() (object, bool) {
	if len(c.segments) == 0 {
		return object{}, false
	}
	return newestOf(c.segments), true
}

// newestOf returns the last of at least one segment. Times decide only between writers, because a clock may have been wrong.
func newestOf(segments []object) object {
	byWriter := map[string]object{}
	for _, o := range segments {
		known, ok := byWriter[o.writer]
		if !ok || cmp.Or(cmp.Compare(o.last, known.last), cmp.Compare(o.number+o.count, known.number+known.count)) > 0 {
			byWriter[o.writer] = o
		}
	}
	return slices.MaxFunc(slices.SortedFunc(maps.Values(byWriter), compareObjects), compareEnds)
}

func compareEnds(a, b object) int { return cmp.Or(cmp.Compare(a.last, b.last), a.to.Compare(b.to)) }

// describeOthers names the first few of otherFiles. They may be the archives of several clusters, among which the
// operator must choose.
func (c *catalog) describeOthers() string {
	const shownMax = 10
	var names []string
	for _, name := range c.otherFiles[:min(len(c.otherFiles), shownMax)] {
		names = append(names, fmt.Sprintf("%q", name))
	}
	if more := len(c.otherFiles) - shownMax; more > 0 {
		names = append(names, fmt.Sprintf("and %d more", more))
	}
	return strings.Join(names, ", ")
}
