package offline

import (
	"cmp"
	"fmt"
	"slices"
	"strings"

	"github.com/oarlock/oarlock/internal/apply"
	"github.com/oarlock/oarlock/internal/appname"
	"github.com/oarlock/oarlock/raft"
)

// A recovery chooses its last entry first, as an election would. Going forwards from a snapshot could follow the entries
// of a deposed leader.

// takeNewest sets c.log to the newest log with an intact end. Logs with a damaged end compete too if damage must be
// bridged, and the intact ends do not prove that nothing is missing. If no log is usable, takeNewest returns the reasons.
func (r *Recovery) takeNewest(c *Choice) (problems []string) {
	all := withEnd(c.Copies)
	intact := slices.DeleteFunc(slices.Clone(all), func(s *Stopped) bool { return !s.stored.EndIntact })
	problems = c.takeBest(intact)
	if len(intact) < len(all) && r.bridgesDamage(c) && (c.log == nil || c.log.hole != "" || !r.isEndProven(c)) {
		return c.takeBest(all)
	}
	if c.Best == nil {
		for _, s := range all {
			problems = append(problems, fmt.Sprintf("server %d lacks data that it had acknowledged", s.Server))
		}
	}
	return problems
}

// withEnd returns the copies whose last entry can end a backup.
func withEnd(copies []*Stopped) []*Stopped {
	return slices.DeleteFunc(slices.Clone(copies), func(s *Stopped) bool { return s.Last == 0 || s.Server == 0 })
}

func isRefused(s *Stopped) bool { return s.refusal != nil }

// bridgesDamage reports whether the choice involves more than one log that its server could read.
func (r *Recovery) bridgesDamage(c *Choice) bool {
	return slices.ContainsFunc(r.Stores, isRefused) || slices.ContainsFunc(c.Copies, isRefused) ||
		c.Best != nil && !c.Best.Quarantined && (c.log == nil || !c.log.alone)
}

// bestOf returns the newest log. Among equal logs, it prefers one that is not quarantined, and then one with a snapshot.
func bestOf(copies []*Stopped) (best *Stopped) {
	for _, s := range copies {
		if best == nil || s.NewerThan(best) ||
			!best.NewerThan(s) && (best.Quarantined || best.NeedsSnapshot && !s.NeedsSnapshot && !s.Quarantined) {
			best = s
		}
	}
	return best
}

// takeBest sets c.log to the newest of the candidates, or returns why that is unusable.
func (c *Choice) takeBest(candidates []*Stopped) (problems []string) {
	c.Best, c.log = bestOf(candidates), nil
	var newest []*Stopped
	for _, s := range candidates {
		switch {
		case c.Best.NewerThan(s):
		case s.Quarantined:
			problems = append(problems, fmt.Sprintf("server %d is quarantined: its state may be wrong", s.Server))
		default:
			newest = append(newest, s)
		}
	}
	if len(newest) == 0 {
		return problems
	}
	// Try the newest snapshot first: today's program may be unable to execute the entries after an older one.
	slices.SortStableFunc(newest, func(a, b *Stopped) int { return cmp.Compare(b.snapshotIndex, a.snapshotIndex) })
	log, err := c.read(newest)
	if err != nil {
		return append(problems, err.Error())
	}
	c.Best, c.log = log.source, log
	return nil
}

// takeNamed sets c.log to the log of the server that the operator has named, unless c.log is newer. It returns the notes.
func (c *Choice) takeNamed(s *Stopped) []string {
	log, err := c.read([]*Stopped{s})
	if c.log != nil && (err != nil || log.end.Before(c.log.end)) {
		return nil
	}
	c.Best, c.log = s, log
	if err != nil {
		return []string{err.Error()}
	}
	return []string{"chosen with --use"}
}

// read returns the log of one of the sources, which have the same last entry. It prefers one that needs no other directory.
func (c *Choice) read(sources []*Stopped) (*merged, error) {
	for _, s := range sources {
		if s.refusal != nil {
			continue
		}
		if log, err := merge(s, []*Stopped{s}, s.ownBases()); err == nil && log.hole == "" {
			log.alone = true
			if _, err := appname.Read(s.snapshots, s.Group); err != nil { // Another directory may have the application's name.
				log.copies = c.Copies
			}
			return log, nil
		}
	}
	s := sources[0]
	log, err := mergeAll(s, c.Copies)
	if s.NeedsSnapshot && len(s.rescued()) == 0 && (err != nil || log.hole != "") {
		return nil, fmt.Errorf("server %d: the store has no snapshot: %s", s.Server, apply.SnapshotAdvice)
	} else if err != nil {
		return nil, fmt.Errorf("server %d: %w", s.Server, err)
	}
	return log, nil
}

// isEndProven reports whether damage cannot hide an acknowledged entry after c.log: either no end is damaged, or a quorum
// of intact ends is not newer.
func (r *Recovery) isEndProven(c *Choice) bool {
	thorough := r.bridgesDamage(c)
	intact := func(s *Stopped) bool { return s.stored.EndIntact && (!thorough || s.hasProvenEnd()) }
	damagedEnd := slices.ContainsFunc(c.Copies, func(s *Stopped) bool { return !intact(s) }) ||
		slices.ContainsFunc(r.Stores, func(s *Stopped) bool { // Damage can hide all entries of a replica.
			_, member := c.log.membership.Member(s.Server)
			return member && (s.Lost || isRefused(s)) && ofServer(c.Copies, s.Server) == nil
		})
	hasMajority := func(voters []raft.Member) bool {
		count := 0
		for _, m := range voters {
			if slices.ContainsFunc(c.Copies, func(s *Stopped) bool { return s.Store == m.Store && intact(s) && !s.NewerThan(c.Best) }) {
				count++
			}
		}
		return count > len(voters)/2
	}
	m := c.log.membership
	return !damagedEnd || hasMajority(m.Voters) && (!m.Joint() || hasMajority(m.Outgoing))
}

// newerDamaged returns the newest copy that was passed over for its damaged end, if it may have acknowledged writes that
// c.log lacks. Otherwise it returns nil.
func (r *Recovery) newerDamaged(c *Choice) *Stopped {
	if c.log == nil || r.isEndProven(c) {
		return nil
	}
	return bestOf(slices.DeleteFunc(withEnd(c.Copies), func(s *Stopped) bool {
		return s.stored.EndIntact || s.Quarantined || !s.NewerThan(c.Best)
	}))
}

// settle derives the other fields of c from c.log. If it leaves the group without a source, it returns the reason.
func (r *Recovery) settle(c *Choice) (problems []string) {
	log := c.log
	c.Doubt = cmp.Or(findContradiction(c.Copies, log.parts), log.hole)
	if log.unchecked {
		c.Doubt = strings.TrimPrefix(fmt.Sprintf("%s; no readable log confirms the snapshot of the state machine's storage in %s, "+
			"which may lag or be an old copy", c.Doubt, log.base.owner.Dir), "; ")
	}
	if c.Doubt == "" && !r.isEndProven(c) {
		c.Doubt = "the end of a log is damaged, and no majority of intact ends confirms the last entry"
	}
	if c.Doubt != "" {
		c.Doubt += fmt.Sprintf("; the backup ends with entry %d, and acknowledged writes may be missing", log.end.Index)
	}
	if s := r.newerDamaged(c); s != nil {
		c.Doubt += fmt.Sprintf("; --use %d takes a newer log, which ends with entry %d", s.Server, s.Last)
	}
	c.needsUse = c.Doubt != "" && r.options.Use == 0 && r.bridgesDamage(c)
	if c.needsUse && !slices.ContainsFunc(r.Stores, isRefused) { // Only this group is damaged, so Partial may leave it out.
		return []string{fmt.Sprintf("server %d: %s; accept that with --use %[1]d", c.Best.Server, c.Doubt)}
	}
	source := *log.source
	source.Last, source.LastTerm = log.end.Index, log.end.Term
	if !log.alone {
		source.Members, c.Merged = log.membership.Members(), log.describe()
	}
	c.Source, c.Best = &source, &source
	return nil
}
