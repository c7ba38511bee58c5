package smtest

import (
	"bytes"
	"errors"
	"fmt"

	"github.com/oarlock/oarlock/internal/machinetest"
	"github.com/oarlock/oarlock/internal/typed"
	"github.com/oarlock/oarlock/statemachine"
)

// A correct release may add commands and queries, or fields to them. So what this file finds is listed in
// Report.Unchecked, and is never a finding (design/upgrades.md#the-test-of-an-upgrade).
// Users' tests may require an empty list, so it omits new queries, new fields of answers, and the texts of errors.

// listUpgradeGaps has a timeout of its own, so that a query which hangs or is slow in the previous program fails no check.
func (s *suite) listUpgradeGaps() []string {
	var gaps []string
	err := s.runWithTimeout(check{run: func(*suite) error {
		gaps = s.passedUpgrade.listGaps()
		return nil
	}})
	if err != nil {
		return []string{fmt.Sprintf("calls before the activation: %v", err)}
	}
	return gaps
}

// listGaps describes what callers would notice during an upgrade that has passed its check.
func (u *upgrade) listGaps() (gaps []string) {
	defer u.closeAll()
	rejected, err := u.rejectedUntilActivation()
	switch {
	case err != nil:
		gaps = append(gaps, fmt.Sprintf("commands before the activation: %v", err))
	case len(rejected) > 0:
		gaps = append(gaps, fmt.Sprintf("commands that are rejected until the activation: %d of %d were not compared with the previous "+
			"program, such as %s; such calls fail during a rollout; also generate them as the previous program sends them",
			len(rejected), len(u.suite.script)/2, rejected[0]))
	}
	if err := u.compareQueries(); err != nil {
		gaps = append(gaps, fmt.Sprintf("queries before the activation: %v", err))
	}
	return gaps
}

// rejectedUntilActivation returns the undamaged commands that were skipped, and that the activation would let in.
func (u *upgrade) rejectedUntilActivation() (rejected []step, err error) {
	if len(u.skipped) == 0 {
		return nil, nil
	}
	before, beforeErr := u.keep(u.suite.newSubjectOf(u.suite.factory, &u.first))
	after, afterErr := u.keep(u.suite.newSubjectOf(u.suite.factory, &u.last))
	if err := errors.Join(beforeErr, afterErr); err != nil {
		return nil, err
	}
	for _, st := range u.skipped {
		early, earlyErr := before.admits(st)
		late, lateErr := after.admits(st)
		if err := errors.Join(earlyErr, lateErr); err != nil {
			return nil, err
		}
		if late && !early && st.damage == "" {
			rejected = append(rejected, st)
		}
	}
	return rejected, nil
}

// compareQueries returns an error unless the new program keeps the answers of the previous one until the activation.
func (u *upgrade) compareQueries() error {
	s := u.suite
	if s.options.Query == nil && s.options.QueryExamples == nil {
		return nil
	}
	older, err := u.answersBeforeActivation(u.previous)
	if err != nil {
		return fmt.Errorf("in the previous program, %w", err)
	}
	newer, err := u.answersBeforeActivation(s.factory)
	if err != nil {
		return fmt.Errorf("in the new program, %w", err)
	}
	var differing []int
	for i := range older {
		if !older[i].isKeptBy(newer[i]) {
			differing = append(differing, i)
		}
	}
	if len(differing) == 0 {
		return nil
	}
	i := differing[0]
	return fmt.Errorf("%d of %d get different answers; for example, the query %s returns %s in the previous program, and %s in the new one; "+
		"if callers rely on it, keep the old answer until the new version is active",
		len(differing), len(older), machinetest.Shown(s.intactQueries[i]), older[i], newer[i])
}

// queryOutcome is what a query has returned.
type queryOutcome struct {
	answer []byte
	err    error
	// knownPart removes from another program's answer the fields of protobuf messages that this program lacks. It may be nil.
	knownPart func(answer []byte) []byte
}

// answerNarrower is a state machine whose answers may have protobuf messages, such as that of an oarlock.Model.
type answerNarrower interface {
	KnownPartOfAnswer(query, answer []byte) []byte
}

// isKeptBy allows what a correct release may do: add a query, for which the previous program fails, or a field of an answer.
func (q queryOutcome) isKeptBy(next queryOutcome) bool {
	if q.err != nil || next.err != nil {
		return q.err != nil
	}
	return typed.KeepsAnswer(q.answer, next.answer) || q.knownPart != nil && typed.KeepsAnswer(q.answer, q.knownPart(next.answer))
}

func (q queryOutcome) String() string {
	if q.err != nil {
		return fmt.Sprintf("the error %q", q.err)
	}
	return machinetest.Shown(q.answer)
}

// answersBeforeActivation executes the log up to the activation on a new machine of a program, and queries it. It leaves
// suite.queryStats alone, which describes the checks.
func (u *upgrade) answersBeforeActivation(program func() statemachine.StateMachine) (all []queryOutcome, err error) {
	m, err := u.keep(u.suite.newSubjectOf(program, &u.first))
	if err != nil {
		return nil, err
	}
	if err := u.executeEntries(m, u.log[:u.activation]); err != nil {
		return nil, err
	}
	for _, q := range u.suite.intactQueries {
		what := "Query of " + machinetest.Shown(q)
		u.suite.recordCall(what)
		var got queryOutcome
		if err := catchPanic(what, func() { got.answer, got.err = m.machine.Query(bytes.Clone(q)) }); err != nil {
			return nil, err
		}
		got.answer = bytes.Clone(got.answer)
		if narrower, ok := m.machine.(answerNarrower); ok {
			got.knownPart = func(answer []byte) []byte { return narrower.KnownPartOfAnswer(q, answer) }
		}
		all = append(all, got)
	}
	return all, nil
}
