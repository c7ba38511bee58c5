package smtest

import (
	"errors"
	"fmt"
	"sync"

	"github.com/oarlock/oarlock/internal/apply"
	"github.com/oarlock/oarlock/internal/machinetest"
	"github.com/oarlock/oarlock/statemachine"
)

// onView is a state machine whose queries run on a view.
type onView struct {
	statemachine.StateMachine
	view apply.MachineView
}

func (m onView) Query(query []byte) ([]byte, error) { return m.view.Query(query) }

// comparedAnswer is what two runs of a query must have in common.
type comparedAnswer struct {
	answer string
	failed bool
}

func (m *subject) outcomes(queries [][]byte) ([]comparedAnswer, error) {
	var outcomes []comparedAnswer
	for _, q := range queries {
		answer, failed, err := m.query(q)
		if err != nil {
			return nil, err
		}
		outcomes = append(outcomes, comparedAnswer{string(answer), failed})
	}
	return outcomes, nil
}

// checkViews takes a view in the middle of the script, as a server does for a model's queries. It first uses the view only
// after the remaining commands, for the same reason as checkSnapshotIsolation, and then on several goroutines beside them.
func (s *suite) checkViews() error {
	if err := s.queryView(0); err != nil || s.options.Inline || s.shrinking {
		return err
	}
	return s.queryView(3)
}

func (s *suite) queryView(goroutines int) error {
	half, queries := len(s.script)/2, s.queries[:100]
	m, err := s.newSubjectAfter(half)
	if err != nil {
		return err
	}
	defer m.close()
	want, err := m.outcomes(queries)
	if err != nil {
		return err
	}
	view := apply.ViewerOf(m.machine).View()
	defer view.Close()
	reader := &subject{suite: s, machine: onView{m.machine, view}}
	compare := func() error {
		got, err := reader.outcomes(queries)
		for i := range got {
			if got[i] != want[i] {
				return fmt.Errorf("the query %s returns %s %s, but %s if later commands pass it; make it depend only on the state",
					machinetest.Shown(queries[i]), machinetest.Shown([]byte(want[i].answer)), s.describePosition(half), machinetest.Shown([]byte(got[i].answer)))
			}
		}
		return err
	}
	var readers sync.WaitGroup
	failures := make([]error, goroutines)
	for i := range failures {
		readers.Go(func() {
			failures[i] = goexitError("Query concurrent with Apply")
			failures[i] = compare()
		})
	}
	err = m.playRest(half)
	readers.Wait()
	if err = errors.Join(append(failures, err)...); err != nil {
		return err
	}
	return compare()
}
