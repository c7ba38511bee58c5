package backup

import (
	"slices"
	"sort"
	"time"
)

// A clock that is wrong for a while makes two steps. The step back contradicts the log's order. The jump ahead looks like an
// idle period, so any state that lasts long enough, and across the right time, is suspected of being that jump
// (design/backups.md#anchors).

// stepMin is the smallest step back that divides the Moments into runs. A smaller one costs all times that it crosses.
const stepMin = 10 * time.Second

var endOfTime = time.Unix(1<<40, 0)

// stepBack is a place where the times go back although the log continues. The zero value is no step.
type stepBack struct{ from, to time.Time }

// mayBeJump reports whether the clock may have jumped across t during m, by at least the size of the step.
func (s stepBack) mayBeJump(m Moment, t time.Time) bool {
	const slack = 2 * Accuracy
	return !s.from.IsZero() && m.Until.Sub(m.Time) >= s.from.Sub(s.to)-slack && m.Time.Add(-slack).Before(t) && m.Until.Add(slack).After(t)
}

// clockRun is a range of Info.Moments between two steps back.
type clockRun struct {
	first, next int
	begin, end  stepBack
}

// clockRuns returns at least one run. A Moment during which the clock stepped back belongs to none.
func (i Info) clockRuns() (all []clockRun) {
	var run clockRun
	var latest time.Time
	split := func(next, first int, step stepBack) {
		run.next, run.end = next, step
		all, run = append(all, run), clockRun{first: first, begin: step}
	}
	for k, m := range i.Moments {
		if m.Until.IsZero() {
			continue
		}
		if latest.Sub(m.Time) >= stepMin {
			split(k, k, stepBack{latest, m.Time})
		}
		latest = m.Until
		if m.Time.Sub(m.Until) >= stepMin {
			split(k, k+1, stepBack{m.Time, m.Until})
		}
	}
	run.next = len(i.Moments)
	return append(all, run)
}

// overlaps returns the times that are in several Periods, in ascending order and without overlaps.
func overlaps(all []Period) []Period {
	slices.SortFunc(all, func(a, b Period) int { return a.From.Compare(b.From) })
	var found []statePeriod
	var end time.Time
	for _, p := range all {
		both := p
		if p.To.After(end) {
			both.To, end = end, p.To
		}
		if n := len(found); !both.To.Before(both.From) && (n == 0 || both.To.After(found[n-1].To)) {
			found = append(found, statePeriod{Period: both})
		}
	}
	return joinPeriods(found)
}

// without removes the result of overlaps from the states, and sorts the rest by time.
func without(states []statePeriod, holes []Period) (rest []statePeriod) {
	for _, s := range states {
		k := sort.Search(len(holes), func(k int) bool { return !holes[k].To.Before(s.From) })
		for ; k < len(holes) && !holes[k].From.After(s.To); k++ {
			if holes[k].From.After(s.From) {
				rest = append(rest, statePeriod{Period{s.From, holes[k].From.Add(-1)}, s.index})
			}
			s.From = holes[k].To.Add(1)
		}
		if !s.To.Before(s.From) {
			rest = append(rest, s)
		}
	}
	slices.SortStableFunc(rest, func(a, b statePeriod) int { return a.From.Compare(b.From) })
	return rest
}
