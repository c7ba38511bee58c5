package smtest

import (
	"errors"
	"slices"
	"time"

	"github.com/oarlock/oarlock/statemachine/smtest/parts"
)

// shrinkRunsMax is how often a check that failed is run again at most, to find a script of few commands that fails it too.
const shrinkRunsMax = 300

// shrinker looks for a small script that breaks a promise. Every script that it keeps was seen to do so; a machine that
// leaves things to chance may pass with it the next time.
type shrinker struct {
	suite    *suite
	check    check
	runsLeft int // that may still be made

	// A thorough run compares states after every command, which tells where they part. It takes more snapshots than a server
	// would, which can also heal a machine; then no run is thorough.
	comparesEveryStep bool

	deadline time.Time
	err      error
}

// failurePoint is a place of the script at which a part of a check does something, and another one: how many commands are before them.
// They go with the commands that are left out; those which a check chooses by the length of the script would be elsewhere.
type failurePoint struct {
	part      string
	at, other int
}

// recordFailurePoint notes the place of a failure.
func (s *suite) recordFailurePoint(part string, at, other int, err error) error {
	if err != nil {
		s.failedAt = failurePoint{part, at, other}
	}
	return err
}

// failurePointOr is where that part was broken before commands were left out, or else the usual place.
func (s *suite) failurePointOr(part string, usual int) int {
	if s.failedAt.part == part {
		return s.failedAt.at
	}
	return usual
}

// afterRemoving is the spot when the commands between from and to are left out.
func (p failurePoint) afterRemoving(from, to int) failurePoint {
	for _, n := range []*int{&p.at, &p.other} {
		*n -= min(to, max(*n, from)) - from
	}
	return p
}

// shrink returns the finding of the smallest script that was found to fail the check as well.
func (s *suite) shrink(c check, err error) Finding {
	if c.needsWholeScript || isUnfinished(err) || c.brokenRule(err) == parts.PromiseFactory || errors.Is(err, errOnlyConcurrent) {
		return s.buildFinding(c, err)
	}
	k := &shrinker{suite: s, check: c, runsLeft: shrinkRunsMax, deadline: time.Now().Add(s.options.Timeout / 4), err: err}
	k.comparesEveryStep = true
	k.comparesEveryStep = k.try(s.script, s.failedAt)
	// A second look at single commands is for machines that leave things to chance: the first one may have passed by it.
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

// undoDamage undoes the damage of the commands where it does not matter.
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

// removeCommands leaves out size commands at a time, from the end on, which is where what does not matter any more is.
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

// try runs the check on a script, there first, and keeps the script if it fails.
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

// rerunCheck runs a check, and before it what it rests on. Only a failure of the check itself counts, or one of the same promise.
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

// runIgnoringTimeout runs a check and returns what it found about the machine; one that is stuck does not count, because it takes
// too long to be tried often.
func (s *suite) runIgnoringTimeout(c check) error {
	err := s.runWithTimeout(c)
	if isUnfinished(err) {
		return nil
	}
	return err
}
