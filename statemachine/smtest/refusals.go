package smtest

import "fmt"

// refuser is a state machine whose results show whether it has refused a command, such as that of an oarlock.Model.
type refuser interface {
	Refusal(result []byte) (reason string, err error)
}

// checkRefusals looks in the reference run for a refused command that has changed the state.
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
	before := s.emptyState
	for i, after := range s.reference.states {
		reason, err := machine.Refusal(s.reference.results[i])
		if err == nil && reason != "" && after.hash != before.hash {
			err = fmt.Errorf("%s was refused (%q), but changed the state; return the error before the first change", s.script[i], reason)
		}
		if err != nil {
			return s.script[i].wrapError(err)
		}
		before = after
	}
	return nil
}
