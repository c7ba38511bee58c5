package backup

import (
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/oarlock/oarlock/raft"
)

// A Period is a range of times to which the state can be restored. It includes both ends.
type Period struct{ From, To time.Time }

// String returns both ends, rounded to milliseconds that are within the Period.
func (p Period) String() string { return formatTime(roundUp(p.From)) + " to " + formatTime(p.To) }

func formatTime(t time.Time) string { return t.UTC().Format("2006-01-02T15:04:05.999Z07:00") }

// statePeriod is the range of times for which a restore may use the state after the entry at index.
type statePeriod struct {
	Period
	index raft.Index
}

// statePeriods returns the states that can be restored by time, each with its Period. Both ends of the Periods ascend.
func (i Info) statePeriods() []statePeriod {
	runs := i.clockRuns()
	if len(runs) == 1 {
		return i.statesOf(runs[0], Period{To: i.Taken})
	}
	// The first and the last reading limit all others, unless they contradict each other.
	limit := Period{i.Moments[0].Time, i.Taken}
	if limit.To.Before(limit.From) {
		limit = Period{To: endOfTime}
	}
	var all []statePeriod
	var shown []Period
	for _, run := range runs {
		states := i.statesOf(run, limit)
		all, shown = append(all, states...), append(shown, joinPeriods(states)...)
	}
	return without(all, overlaps(shown))
}

// statesOf returns the states of one run, within a limit. A state includes all earlier entries and lacks all later ones, so the
// other Moments of the run limit its Period as well. That matters only if a clock was set back a little.
func (i Info) statesOf(run clockRun, limit Period) []statePeriod {
	moments := i.Moments[run.first:run.next]
	all := make([]statePeriod, len(moments))
	from := limit.From
	for k, m := range moments {
		if m.Time.After(from) {
			from = m.Time
		}
		all[k].From = from
		if run.begin.mayBeJump(m, run.begin.from) && run.begin.from.After(from) {
			all[k].From, from = run.begin.from, run.begin.from
		}
	}
	to := limit.To
	for k, m := range slices.Backward(moments) {
		until := i.until(run.first + k)
		if until.IsZero() {
			continue // To stays zero, which empties the Period
		}
		if run.end.mayBeJump(m, run.end.to) && run.end.to.Before(until) {
			until = run.end.to
		}
		if last := until.Add(-1); last.Before(to) {
			to = last
		}
		all[k].To, all[k].index = to, m.Index
	}
	return slices.DeleteFunc(all, func(s statePeriod) bool {
		return s.To.Before(s.From) || s.index < max(i.Snapshot.Index, 1) || s.index > i.Last
	})
}

// until returns the Until of the k-th Moment, or zero if the Moment cannot be trusted.
//
// Release 0.2.0 recorded a server's own commit index every coarseInterval. It recorded only the default group, but put
// the records into the backups of all groups. Such a record keeps the accuracy that the release promised, and is valid
// for one interval. A record that is not a whole number of intervals after the previous one was made after a restart, and
// can be arbitrarily out of date.
func (i Info) until(k int) time.Time {
	m := i.Moments[k]
	switch {
	case !m.Until.IsZero():
		return m.Until
	case i.Snapshot.Group != raft.DefaultGroup:
		return time.Time{}
	case m.Index == i.Last:
		return i.Taken.Add(1)
	case k == 0 || isWholeIntervals(m.Time.Sub(i.Moments[k-1].Time)):
		return m.Time.Add(coarseInterval + momentOverlap)
	}
	return time.Time{}
}

func isWholeIntervals(d time.Duration) bool {
	whole := d.Round(coarseInterval)
	return whole > 0 && (d-whole).Abs() <= momentOverlap
}

// Periods returns the times to which the state can be restored, in ascending order. There are several Periods if the
// times of some entries are unknown, or if a clock was set back.
func (i Info) Periods() []Period { return joinPeriods(i.statePeriods()) }

func joinPeriods(states []statePeriod) (all []Period) {
	for _, s := range states {
		if n := len(all); n > 0 && !s.From.After(all[n-1].To.Add(1)) {
			all[n-1].To = s.To
		} else {
			all = append(all, s.Period)
		}
	}
	return all
}

// Reach returns the earliest and latest times to which the state can be restored. ok is false if the backup cannot be
// restored by time. Periods also shows the gaps between the two.
func (i Info) Reach() (first, last time.Time, ok bool) {
	all := i.statePeriods()
	if len(all) == 0 {
		return first, last, false
	}
	return all[0].From, all[len(all)-1].To, true
}

// IndexAt returns the index of the state at time t. That state excludes all writes that began after t. It includes every
// write that was acknowledged at least Accuracy before t. If the backup cannot tell which state that is, the error is a
// *TimeError. Times that release 0.2.0 recorded are accurate only to ten seconds.
func (i Info) IndexAt(t time.Time) (raft.Index, error) {
	states := i.statePeriods()
	for _, s := range slices.Backward(states) {
		if !t.Before(s.From) && !t.After(s.To) {
			return s.index, nil
		}
	}
	e := &TimeError{Asked: t, first: i.Snapshot.Index, last: i.Last}
	for _, p := range joinPeriods(states) {
		// Round From up and To down, so that the times in the error message can be restored.
		from, to := roundUp(p.From), p.To.Truncate(time.Millisecond)
		if to.Before(from) {
			continue
		}
		e.reach.To = to
		if e.reach.From.IsZero() {
			e.reach.From = from
		}
		if to.Before(t) {
			e.Before = to
		} else if e.After.IsZero() {
			e.After = from
		}
	}
	for _, m := range i.Moments {
		known := i.Snapshot.Group == raft.DefaultGroup && m.Index >= i.Snapshot.Index && m.Index <= i.Last
		if known && m.Until.IsZero() && !m.Time.After(t) && t.Before(i.Taken) {
			e.coarse = m
		}
	}
	return 0, e
}

// TimeError reports that a backup cannot be restored to the requested time.
type TimeError struct {
	Asked time.Time
	// Before and After are the nearest times to which the backup can be restored. Each is zero if there is none.
	Before, After time.Time

	reach       Period
	first, last raft.Index
	coarse      Moment // the latest Moment up to Asked that release 0.2.0 recorded
}

// Error names the nearest times, and the entries that can be restored.
func (e *TimeError) Error() string {
	var b strings.Builder
	asked := formatTime(e.Asked)
	switch {
	case e.Before.IsZero() && e.After.IsZero():
		b.WriteString("backup: this backup does not record the times of its entries: ")
	case e.Before.IsZero() || e.After.IsZero():
		fmt.Fprintf(&b, "backup: this backup covers the period from %s to %s, which does not include %s: use another backup, or ",
			formatTime(e.reach.From), formatTime(e.reach.To), asked)
	default:
		fmt.Fprintf(&b, "backup: this backup cannot tell the state at %s: the nearest times that it can restore are %s and %s; "+
			"use one of them, or ", asked, formatTime(e.Before), formatTime(e.After))
	}
	fmt.Fprintf(&b, "specify the last entry to restore instead, from %d to %d", e.first, e.last)
	if e.coarse.Index != 0 {
		fmt.Fprintf(&b, " (oarlock 0.2.0 recorded only that entry %d was committed before %s)", e.coarse.Index, formatTime(e.coarse.Time))
	}
	return b.String()
}
