package node

import (
	"errors"
	"fmt"
	"io"
	"log/slog"
	"maps"
	"sync"

	"github.com/oarlock/oarlock/internal/node/datadir"
	"github.com/oarlock/oarlock/internal/rows"
	"github.com/oarlock/oarlock/statemachine"
)

// OpenRows creates a store for the rows of tables in a new directory.
type OpenRows func(dir string, logger *slog.Logger) (rows.Store, io.Closer, error)

// tableDisk holds the rows of all models of one server (design/tables.md#the-disk). If it is nil, they stay in memory.
type tableDisk struct {
	dir    datadir.Dir
	open   OpenRows
	logger *slog.Logger

	mu       sync.Mutex
	store    rows.Store // nil until a model needs it
	database io.Closer
}

// prepareTables deletes the rows that a crash has left, and gives the default group its store. The log must be open,
// because its lock proves that no other server uses those rows.
func (s *Server) prepareTables(o Options) error {
	if s.spec.Log.Kind == LogMemory {
		return nil
	}
	if err := s.spec.Self.Dir.RemoveRows(); err != nil || s.spec.OpenRows == nil {
		return err
	}
	s.tables = &tableDisk{dir: s.spec.Self.Dir, open: s.spec.OpenRows, logger: s.logger}
	s.resources = append(s.resources, s.tables.close)
	if holderOf(o.Machine) == nil && !o.Witness && len(o.Kinds) == 0 {
		s.logger.Warn("tables.storage has no effect on group 1, because its state machine is not a Go model with a table")
	}
	return s.tables.attach(o.Machine)
}

// holderOf returns nil unless the machine has a table that can lie on disk.
func holderOf(machine statemachine.StateMachine) rows.Holder {
	if holder, ok := machine.(rows.Holder); ok && holder.DeclaresTables() {
		return holder
	}
	return nil
}

func (d *tableDisk) attach(machine statemachine.StateMachine) error {
	holder := holderOf(machine)
	if d == nil || holder == nil {
		return nil
	}
	d.mu.Lock()
	defer d.mu.Unlock()
	if d.store == nil {
		path, err := d.dir.CreateRows()
		if err == nil {
			d.store, d.database, err = d.open(path, d.logger)
		}
		if err != nil {
			return fmt.Errorf("cannot keep the tables on disk (tables.storage): %w", err)
		}
	}
	holder.SetRowStore(d.store)
	return nil
}

// attaching returns kinds that attach each state machine that they create.
func (d *tableDisk) attaching(kinds map[string]statemachine.Kind) map[string]statemachine.Kind {
	wrapped := maps.Clone(kinds)
	for name, kind := range kinds {
		create := kind.New
		kind.New = func(info statemachine.GroupInfo) (statemachine.StateMachine, error) {
			machine, err := create(info)
			if err != nil {
				return nil, err
			}
			return machine, d.attach(machine)
		}
		wrapped[name] = kind
	}
	return wrapped
}

func (d *tableDisk) close() (err error) {
	d.mu.Lock()
	defer d.mu.Unlock()
	if d.database != nil {
		err = d.database.Close()
	}
	return errors.Join(err, d.dir.RemoveRows())
}
