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
	moments []backup.Moment
	reach   time.Time
}

func (t *timeTable) add(p *piece) {
	t.moments = append(t.moments, p.moments...)
	if p.reach.After(t.reach) {
		t.reach = p.reach
	}
}

// within returns one Moment for each recorded state in the given ranges, in log order. Moments with the same index are
// all valid, so they are merged using the earliest Time and the latest Until.
func (t *timeTable) within(states ...span) (all []backup.Moment) {
	slices.SortStableFunc(t.moments, func(a, b backup.Moment) int { return cmp.Compare(a.Index, b.Index) })
	for _, m := range t.moments {
		n := len(all)
		switch {
		case !slices.ContainsFunc(states, func(s span) bool { return s.contains(m.Index) }):
		case n == 0 || all[n-1].Index != m.Index:
			all = append(all, m)
		default:
			all[n-1].Time = slices.MinFunc([]time.Time{all[n-1].Time, m.Time}, time.Time.Compare)
			all[n-1].Until = slices.MaxFunc([]time.Time{all[n-1].Until, m.Until}, time.Time.Compare)
		}
	}
	return all
}

// info returns a backup.Info that maps times to the states in the given ranges.
func (t *timeTable) info(group raft.GroupID, states ...span) backup.Info {
	return backup.Info{Snapshot: raft.SnapshotMeta{Group: group}, Last: math.MaxUint64, Taken: t.reach, Moments: t.within(states...)}
}

func (r *reader) addTimes(ctx context.Context, to *timeTable, segments ...object) error {
	for _, o := range segments {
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

// indexAt returns the last entry of the state at a time. It reads only the segments near that time. If a clock was set
// back and showed the time twice, those segments cover both occurrences, and backup.Info.IndexAt refuses the time.
func (r *reader) indexAt(ctx context.Context, t time.Time) (index raft.Index, times timeTable, err error) {
	states := r.catalog.restorable()
	var before, near, after []object
	for _, o := range r.catalog.segmentsOf(states...) {
		switch {
		case o.to.Add(timeMargin).Before(t):
			before = append(before, o)
		case o.from.Add(-timeMargin).After(t):
			after = append(after, o)
		default:
			near = append(near, o)
		}
	}
	if err := r.addTimes(ctx, &times, near...); err != nil {
		return 0, times, err
	}
	if index, err = times.info(r.catalog.owner.group, states...).IndexAt(t); err == nil {
		return index, times, nil
	}
	slices.SortFunc(before, func(a, b object) int { return b.to.Compare(a.to) })
	slices.SortFunc(after, func(a, b object) int { return a.from.Compare(b.from) })
	if err := r.addTimes(ctx, &times, slices.Concat(firstFew(before), firstFew(after))...); err != nil {
		return 0, times, err
	}
	index, err = times.info(r.catalog.owner.group, states...).IndexAt(t)
	var refusal *backup.TimeError
	if errors.As(err, &refusal) {
		err = r.unreachableTime(refusal)
	}
	return index, times, err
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
	var first, last timeTable
	if err := r.addTimes(ctx, &first, firstFew(segments)...); err != nil {
		return from, to, err
	}
	slices.SortFunc(segments, func(a, b object) int { return compareEnds(b, a) })
	if err := r.addTimes(ctx, &last, firstFew(segments)...); err != nil {
		return from, to, err
	}
	from, _, hasFrom := first.info(r.catalog.owner.group, states).Reach()
	_, to, hasTo := last.info(r.catalog.owner.group, states).Reach()
	switch {
	case !hasFrom && !hasTo:
		return time.Time{}, time.Time{}, nil
	case !hasFrom:
		from, _, _ = last.info(r.catalog.owner.group, states).Reach()
	case !hasTo:
		_, to, _ = first.info(r.catalog.owner.group, states).Reach()
	}
	return from.Add(time.Millisecond - 1).Truncate(time.Millisecond), to.Truncate(time.Millisecond), nil
}
