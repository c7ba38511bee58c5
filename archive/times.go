package archive

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"math"
	"slices"
	"time"

	"github.com/oarlock/oarlock/backup"
	"github.com/oarlock/oarlock/raft"
)

const (
	// timeMargin widens a segment's time range on both sides when choosing the segments to read for a requested time.
	timeMargin = 2 * backup.Accuracy
	// edgeSegments is how many segments are read to find the first or the last time of a part of the log. One segment is
	// not enough, because the Moments for its entries may be stored in a neighbouring segment.
	edgeSegments = 3
)

// timeTable collects the Moments from pieces of the archived log. The pieces can be added in any order.
type timeTable struct {
	moments []reading
	reach   time.Time
	read    map[string]bool // the names of the segments that addTimes has added
}

// reading is a Moment with the piece that holds it.
type reading struct {
	backup.Moment
	writer string
	number uint64
}

func (t *timeTable) add(p *piece) {
	for _, m := range p.moments {
		t.moments = append(t.moments, reading{m, p.writer, p.number})
	}
	if p.reach.After(t.reach) {
		t.reach = p.reach
	}
}

// within returns one Moment for each recorded state in the given ranges, in log order.
func (t *timeTable) within(states ...span) (all []backup.Moment) {
	slices.SortStableFunc(t.moments, func(a, b reading) int {
		return cmp.Or(cmp.Compare(a.Index, b.Index), cmp.Compare(a.writer, b.writer), cmp.Compare(a.number, b.number))
	})
	for first, next := 0, 0; first < len(t.moments); first = next {
		index := t.moments[first].Index
		for next < len(t.moments) && t.moments[next].Index == index {
			next++
		}
		if slices.ContainsFunc(states, func(s span) bool { return s.contains(index) }) {
			all = append(all, mergeReadings(t.moments[first:next]))
		}
	}
	return all
}

// mergeReadings combines the sorted readings of one state. A writer's later Until corrects its earlier ones, which may be from a
// clock that was ahead. An Until before the state began is from a clock that was behind, and corrects nothing.
func mergeReadings(all []reading) backup.Moment {
	merged := slices.MinFunc(all, func(a, b reading) int { return a.Time.Compare(b.Time) }).Moment
	merged.Until = time.Time{}
	var settled string
	for _, m := range slices.Backward(all) {
		if m.writer == settled {
			continue
		}
		if m.Until.After(merged.Until) {
			merged.Until = m.Until
		}
		if m.Until.After(merged.Time) {
			settled = m.writer
		}
	}
	return merged
}

// info returns a backup.Info that maps times to the states in the given ranges.
func (t *timeTable) info(group raft.GroupID, states ...span) backup.Info {
	info := backup.Info{Snapshot: raft.SnapshotMeta{Group: group}, Last: math.MaxUint64, Taken: t.reach, Moments: t.within(states...)}
	if n := len(info.Moments); n > 0 { // t.reach may be from a clock that was ahead
		last := info.Moments[n-1]
		if end := slices.MaxFunc([]time.Time{last.Time, last.Until}, time.Time.Compare); end.Before(info.Taken) {
			info.Taken = end
		}
	}
	return info
}

func (r *reader) addTimes(ctx context.Context, to *timeTable, segments ...object) error {
	if to.read == nil {
		to.read = map[string]bool{}
	}
	for _, o := range segments {
		if to.read[o.name()] {
			continue
		}
		to.read[o.name()] = true
		err := r.readSegment(ctx, o, func(p *piece) error {
			to.add(p)
			return nil
		})
		if err != nil {
			return err
		}
	}
	return nil
}

// indexAt returns the last entry of the state at a time.
func (r *reader) indexAt(ctx context.Context, t time.Time) (index raft.Index, times timeTable, err error) {
	index, err = r.resolve(ctx, &times, t)
	if refusal, ok := errors.AsType[*backup.TimeError](err); ok {
		err = r.unreachableTime(refusal)
	}
	return index, times, err
}

// resolve is like backup.Info.IndexAt, but first adds the segments near t to the table. If a clock was wrong, those
// include every place where it showed or crossed that time.
func (r *reader) resolve(ctx context.Context, times *timeTable, t time.Time) (raft.Index, error) {
	states := r.catalog.restorable()
	segments := r.catalog.segmentsOf(states...)
	var before, near, after []object
	for _, o := range segments {
		switch {
		case o.to.Add(timeMargin).Before(t):
			before = append(before, o)
		case o.from.Add(-timeMargin).After(t):
			after = append(after, o)
		default:
			near = append(near, o)
		}
	}
	if err := r.addTimes(ctx, times, r.withSuccessors(near)...); err != nil {
		return 0, err
	}
	if index, err := times.info(r.catalog.owner.group, states...).IndexAt(t); err == nil {
		return index, nil
	}
	slices.SortFunc(before, func(a, b object) int { return b.to.Compare(a.to) })
	slices.SortFunc(after, func(a, b object) int { return a.from.Compare(b.from) })
	if err := r.addTimes(ctx, times, r.withSuccessors(slices.Concat(firstFew(before), firstFew(after)))...); err != nil {
		return 0, err
	}
	return times.info(r.catalog.owner.group, states...).IndexAt(t)
}

// withSuccessors adds the segments that show when the last state of each segment really ended.
func (r *reader) withSuccessors(segments []object) []object {
	all := slices.Clone(segments)
	for _, o := range segments {
		next, ok := r.catalog.segmentAfter(o.last)
		if !ok {
			next = newestOf(r.catalog.segmentsOf(span{o.last, o.last}))
		}
		all = append(all, next)
	}
	return all
}

func firstFew(segments []object) []object { return segments[:min(len(segments), edgeSegments)] }

func (r *reader) unreachableTime(refusal *backup.TimeError) error {
	format := func(t time.Time) string {
		if t.IsZero() {
			return ""
		}
		return formatTime(t)
	}
	nearest := describeNearest("time", "times", format(refusal.Before), format(refusal.After))
	text := fmt.Sprintf("%s cannot restore %s: %s", r.store, formatTime(refusal.Asked), nearest)
	return &unreachableError{text: text, time: refusal, failures: r.failures}
}

// periodOf returns the earliest and latest restorable time in a range of states. Both are zero if the archive has no
// times for that range.
func (r *reader) periodOf(ctx context.Context, states span) (from, to time.Time, err error) {
	segments := r.catalog.segmentsOf(states)
	if len(segments) == 0 {
		return from, to, nil
	}
	edges := append(slices.Clone(firstFew(segments)), newestOf(segments))
	slices.SortFunc(segments, func(a, b object) int { return compareEnds(b, a) })
	var times timeTable
	if err := r.addTimes(ctx, &times, append(edges, firstFew(segments)...)...); err != nil {
		return from, to, err
	}
	from, to, _ = times.info(r.catalog.owner.group, states).Reach()
	return from.Add(time.Millisecond - 1).Truncate(time.Millisecond), to.Truncate(time.Millisecond), nil
}

// untimedIn returns the periods within a Range that resolve refuses. Reading the whole log would take too long, so it looks
// only at the segments whose names show an interruption, or times that go back.
func (r *reader) untimedIn(ctx context.Context, within Range) (found []backup.Period, err error) {
	states := span{within.First, within.Last}
	for _, o := range irregular(r.catalog.segmentsOf(states)) {
		var times timeTable
		if err := r.addTimes(ctx, &times, o); err != nil {
			return nil, err
		}
		probes := []time.Time{o.from.Add(timeMargin)}
		for _, p := range times.info(r.catalog.owner.group, states).Periods() {
			probes = append(probes, p.To.Add(time.Millisecond))
		}
		for _, t := range probes {
			known := slices.ContainsFunc(found, func(p backup.Period) bool { return t.After(p.From) && t.Before(p.To) })
			if known || t.Before(within.From) || t.After(within.To) || t.After(o.to) {
				continue
			}
			var refusal *backup.TimeError
			if _, err := r.resolve(ctx, &times, t); errors.As(err, &refusal) {
				found = append(found, backup.Period{From: cmp.Or(refusal.Before, within.From), To: cmp.Or(refusal.After, within.To)})
			} else if err != nil {
				return nil, err
			}
		}
	}
	slices.SortFunc(found, func(a, b backup.Period) int { return a.From.Compare(b.From) })
	return found, nil
}

// irregular returns the segments that do not simply continue the one before.
func irregular(segments []object) (found []object) {
	for i := 1; i < len(segments); i++ {
		previous, o := segments[i-1], segments[i]
		switch {
		case previous.to.Sub(o.to) > timeMargin, previous.from.Sub(o.from) > timeMargin:
			found = append(found, previous, o)
		case o.writer != previous.writer, o.number != previous.number+previous.count:
			found = append(found, o)
		}
	}
	return found
}
