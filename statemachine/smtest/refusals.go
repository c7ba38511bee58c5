package smtest

import (
	"fmt"

	"github.com/oarlock/oarlock/statemachine"
)

// refuser is a state machine whose results show whether it has refused a command, such as that of an oarlock.Model.
type refuser interface {
	Refusal(result []byte) (reason string, err error)
}

// checkRefusals looks for a refused command that changes the state.
func (s *suite) checkRefusals() error {
	m, err := s.newSubject()
	if err != nil {
		return err
	}
	defer m.close()
	machine, ok := m.machine.(refuser)
	if !ok {
		return nil
	}
	for i, st := range s.script {
		reason, err := machine.Refusal(s.reference.results[i])
		switch {
		case err != nil:
		case reason == "":
			_, err = m.execute(st)
		default:
			err = m.executeRefused(st, reason)
		}
		if err != nil {
			return st.wrapError(err)
		}
	}
	return nil
}

// executeRefused executes a command that must not change the state. It fires the due timers first: an oarlock.Model
// would otherwise fire them with the command, and their changes would count as the command's.
func (m *subject) executeRefused(st step, reason string) error {
	if scheduled, ok := m.machine.(statemachine.Scheduled); ok {
		if err := m.expire(scheduled, st.entry.Index, st.entry.Time); err != nil {
			return err
		}
	}
	before, err := m.stepState()
	if err != nil {
		return err
	}
	if _, err := m.execute(st); err != nil {
		return err
	}
	after, err := m.stepState()
	if err == nil && after.hash != before.hash {
		err = fmt.Errorf("%s was refused (%q), but changed the state; return the error before the first change, "+
			"or call Model.Atomic", st, reason)
	}
	return err
}
