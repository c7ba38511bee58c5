package smtest

import (
	"errors"
	"slices"
	"time"

	"github.com/oarlock/oarlock/internal/machinetest"
)

// shrinkRunsMax is the maximum number of reruns of a failed check in the search for a shorter script.
const shrinkRunsMax = 300

// shrinker searches for a short script that breaks the same rule. Every script that it keeps has failed once, but a
// nondeterministic state machine may pass that script the next time.
type shrinker struct {
	suite    *suite
	check    check
	runsLeft int

	// comparesEveryStep makes reruns compare the states after every command, which locates the first difference. The extra
	// snapshots can hide some bugs. shrink turns the setting off if the failure does not recur with it.
	comparesEveryStep bool

	deadline time.Time
	err      error
}

// failurePoint records where in the script a part of a check failed. The fields at and other are positions, given as
// numbers of preceding commands. Shrinking adjusts them when it removes commands. Otherwise a check that derives its
// positions from the script's length would test a different point.
type failurePoint struct {
	part      string
	at, other int
}

// recordFailurePoint records the position of a failure if err is not nil, and returns err.
func (s *suite) recordFailurePoint(part string, at, other int, err error) error {
	if err != nil {
		s.failedAt = failurePoint{part, at, other}
	}
	return err
}

// failurePointOr returns the script position at which the named part of a check has failed. If no such failure is
// recorded, it returns the default position, usual.
func (s *suite) failurePointOr(part string, usual int) int {
	if s.failedAt.part == part {
		return s.failedAt.at
	}
	return usual
}

// afterRemoving returns the failure point adjusted for the removal of the commands in [from, to).
func (p failurePoint) afterRemoving(from, to int) failurePoint {
	for _, n := range []*int{&p.at, &p.other} {
		*n -= min(to, max(*n, from)) - from
	}
	return p
}

// shrink searches for the shortest script that still fails the check, and returns its finding.
func (s *suite) shrink(c check, err error) Finding {
	if c.needsWholeScript || isUnfinished(err) || c.brokenRule(err) == machinetest.PromiseFactory || errors.Is(err, errOnlyConcurrent) {
		return s.buildFinding(c, err)
	}
	k := &shrinker{suite: s, check: c, runsLeft: shrinkRunsMax, deadline: time.Now().Add(s.options.Timeout / 4), err: err}
	k.comparesEveryStep = true
	k.comparesEveryStep = k.try(s.script, s.failedAt)
	// Remove ever smaller chunks of commands. Try single commands twice, because a nondeterministic state machine may have
	// passed by chance.
	for size, looks := len(s.script)/2, 0; size > 0; {
		before := len(k.suite.script)
		k.removeCommands(size)
		switch {
		case size == 1 && len(k.suite.script) == before && looks == 0:
			looks++
		case len(k.suite.script) == before || size > max(1, len(k.suite.script)/2):
			size /= 2
		}
	}
	k.undoDamage()
	return k.suite.buildFinding(c, k.err)
}

// undoDamage replaces each damaged command with its original, and keeps the replacement if the script still fails.
func (k *shrinker) undoDamage() {
	for i := range k.suite.script {
		if k.suite.script[i].damage == "" {
			continue
		}
		script := slices.Clone(k.suite.script)
		script[i].entry.Command, script[i].damage = script[i].original, ""
		k.try(script, k.suite.failedAt)
	}
}

// removeCommands tries to remove size commands at a time. It starts at the end, because the commands after the failure
// are irrelevant.
func (k *shrinker) removeCommands(size int) {
	for end := len(k.suite.script); end > 0 && k.runsLeft > 0; end -= size {
		from, to := max(0, end-size), min(end, len(k.suite.script))
		script := slices.Concat(k.suite.script[:from], k.suite.script[to:])
		for i := range script {
			script[i].number = i
		}
		if len(script) > 0 {
			k.try(script, k.suite.failedAt.afterRemoving(from, to))
		}
	}
}

// try runs the check on a script, starting at the given failure point, and keeps the script if it fails in the same
// way.
func (k *shrinker) try(script []step, there failurePoint) bool {
	if time.Now().After(k.deadline) {
		k.runsLeft = 0
	}
	if k.runsLeft <= 0 {
		return false
	}
	k.runsLeft--
	s := &suite{factory: k.suite.factory, options: k.suite.options, queries: k.suite.queries, watchdog: new(callWatchdog), script: script, comparesEveryStep: k.comparesEveryStep, shrinking: true, failedAt: there}
	err := s.rerunCheck(k.check, k.check.brokenRule(k.err))
	if err == nil || isPanic(err) != isPanic(k.err) || k.check.brokenRule(err) != k.check.brokenRule(k.err) {
		return false
	}
	s.comparesEveryStep = false
	k.suite, k.err = s, err
	return true
}

// rerunCheck runs a check after its prerequisites. It returns an error only if the check itself fails, or if a
// prerequisite breaks the given rule.
func (s *suite) rerunCheck(c check, promise string) error {
	for i, first := range checks {
		if i == 1 {
			s.options.Pass()
		}
		if first.name == c.name {
			return s.runIgnoringTimeout(c)
		}
		if !first.prerequisite {
			continue
		}
		if err := s.runIgnoringTimeout(first); err != nil && first.brokenRule(err) == promise {
			return err
		} else if err != nil {
			return nil
		}
	}
	return nil
}

// runIgnoringTimeout runs a check, and treats a check that does not finish as passed. Such a failure takes too long to
// be repeated many times.
func (s *suite) runIgnoringTimeout(c check) error {
	err := s.runWithTimeout(c)
	if isUnfinished(err) {
		return nil
	}
	return err
}
