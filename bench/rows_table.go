package main

import (
	"bytes"
	"cmp"
	"errors"
	"fmt"

	"github.com/oarlock/oarlock"
	"github.com/oarlock/oarlock/internal/wire"
	"github.com/oarlock/oarlock/statemachine"
)

type (
	hostState[V any] struct{ Hosts oarlock.Table[string, V] }
	hostMove         struct{ Name, Owner string }
)

// tableHosts calls the state machine of an atomic model, as a server does.
type tableHosts[V any] struct {
	rowForm[V]
	indexes  []*oarlock.Index[string, string, V]
	model    *oarlock.Model[*hostState[V], hostMove, bool]
	machine  oarlock.StateMachine
	snapshot bytes.Buffer

	query    func(hostReader) error    // the running one
	table    *oarlock.Table[string, V] // that of the latest query
	hasMoved bool
}

func newTableHosts[V any](form rowForm[V], count int) (*tableHosts[V], error) {
	s := &tableHosts[V]{rowForm: form}
	for _, key := range hostIndexes {
		s.indexes = append(s.indexes, oarlock.NewIndex(func(_ string, row V) []string { return []string{key(form.hostOf(row))} }))
	}
	s.model = s.newModel(oarlock.Indexed(s.indexes[0]))
	s.machine = s.model.NewWith(func(state *hostState[V]) {
		for i := range count {
			h := newHost(i)
			state.Hosts.Put(h.Name, form.rowOf(h))
		}
	})
	if err := activateOwnSchema(s.machine); err != nil {
		return nil, err
	}
	snapshot, err := s.machine.Snapshot()
	if err != nil {
		return nil, err
	}
	return s, errors.Join(failed(snapshot.WriteTo(&s.snapshot)), snapshot.Close())
}

func (s *tableHosts[V]) newModel(empty oarlock.Table[string, V]) *oarlock.Model[*hostState[V], hostMove, bool] {
	model := oarlock.NewModel(&hostState[V]{empty}, func(state *hostState[V], _ oarlock.Entry, m hostMove) (bool, error) {
		row, found := state.Hosts.Get(m.Name)
		if found {
			state.Hosts.Put(m.Name, s.withOwner(row, m.Owner))
			s.hasMoved = true
		}
		return found, nil
	}).Atomic()
	model.Query = func(state *hostState[V], _ []byte) ([]byte, error) {
		s.table = &state.Hosts
		return nil, s.query(s)
	}
	return model
}

func activateOwnSchema(machine oarlock.StateMachine) error {
	typed := machine.(statemachine.Typed)
	return typed.SetSchema(statemachine.Schema{Items: typed.Schema(), Level: wire.LevelMax})
}

func (s *tableHosts[V]) read(query func(hostReader) error) error {
	s.query = query
	return failed(s.machine.Query(nil))
}

func (s *tableHosts[V]) get(name string, visit func(int64)) error {
	row, found := s.table.Get(name)
	if !found {
		return fmt.Errorf("the row %s is missing", name)
	}
	visit(s.hostOf(row).Seen)
	return nil
}

func (s *tableHosts[V]) scan(from string, limit int, visit func(int64)) error {
	for _, row := range s.table.From(from) {
		visit(s.hostOf(row).Seen)
		limit--
		if limit == 0 {
			break
		}
	}
	return nil
}

func (s *tableHosts[V]) find(owner string, visit func(int64)) error {
	for name := range s.indexes[0].Find(s.table, owner) {
		if err := s.get(name, visit); err != nil {
			return err
		}
	}
	return nil
}

func (s *tableHosts[V]) move(name, owner string) error {
	s.hasMoved = false
	if answer := s.machine.Apply(oarlock.Entry{Command: s.model.Encode(hostMove{name, owner})}); !s.hasMoved {
		return fmt.Errorf("the row %s has not moved: %q", name, answer)
	}
	return nil
}

func (s *tableHosts[V]) restore() (count int, err error) {
	machine := s.newModel(oarlock.Indexed(s.indexes[0], s.indexes[1], s.indexes[2], s.indexes[3])).New()
	s.query = func(hostReader) error {
		count, s.table = s.table.Len(), nil
		return nil
	}
	err = cmp.Or(activateOwnSchema(machine), machine.Restore(bytes.NewReader(s.snapshot.Bytes())), failed(machine.Query(nil)))
	return count, err
}
