// Package appname decides which application may use a store, a backup or a group (design/members.md#application-names).
// An unnamed application has the empty name, which is compared like any other name. A nil *Record means that no name was
// recorded, and matches every application.
package appname

import (
	"errors"
	"fmt"
	"slices"

	"github.com/oarlock/oarlock/internal/wire"
	"github.com/oarlock/oarlock/persistentlog"
	"github.com/oarlock/oarlock/raft"
	"github.com/oarlock/oarlock/statemachine"
)

// KeyValue is the name of the built-in key-value store.
const KeyValue = "oarlock kv"

// formerNamesMax limits a program's former names, so that a Claim fits into a message header.
const formerNamesMax = 8

// Program is what a state machine declares about itself.
type Program struct {
	Name, Version string
	Former        []string
	Witness       bool // the server has no state machine, and Name and Version are those of the group's application
}

// Of returns the declarations of a state machine.
func Of(m statemachine.StateMachine) (p Program) {
	if identified, ok := m.(statemachine.Identified); ok {
		p.Name, p.Version = identified.Application()
	}
	if renamed, ok := m.(statemachine.Renamed); ok {
		p.Former = renamed.FormerNames()
	}
	return p
}

// OfWitness returns the Program of a witness whose store has the given record, which may be nil.
func OfWitness(r *Record) Program {
	if r == nil {
		return Program{Witness: true}
	}
	return Program{Name: r.Name, Version: r.Version, Witness: true}
}

// Names returns the names whose data the program may use, beginning with its own.
func (p Program) Names() []string {
	names := append([]string{p.Name}, p.Former...)
	if p.Name != KeyValue && !slices.Contains(names, "") {
		names = append(names, "") // Accept the empty name too, so that an unnamed application can be given a name.
	}
	return names
}

// Accepts reports whether the program may use the data of the application with the given name.
func (p Program) Accepts(name string) bool { return slices.Contains(p.Names(), name) }

// Check returns an error if the program must not run on a store with the given record.
func (p Program) Check(r *Record) error {
	switch {
	case len(p.Former) > formerNamesMax:
		return fmt.Errorf("the state machine declares %d former names, but the maximum is %d", len(p.Former), formerNamesMax)
	case r == nil, p.Accepts(r.Name):
		return nil
	}
	return fmt.Errorf("the store belongs to %s, but this program is %s; nothing was changed: %s",
		Describe(r.Name), Describe(p.Name), Advice(p.Name, r.Name))
}

// Describe returns a description of the named application for use in messages.
func Describe(name string) string {
	switch name {
	case "":
		return "an application without a name"
	case KeyValue:
		return fmt.Sprintf("the built-in key-value store (%q)", name)
	}
	return fmt.Sprintf("the application %q", name)
}

// Advice says what to do about two programs that do not match.
func Advice(a, b string) string {
	if a == KeyValue || b == KeyValue {
		return "start the right program; for a witness, that is `oarlock node --witness`"
	}
	return "start the right program, or, if the application was renamed, declare its former name"
}

// Record says which application a replica belongs to.
type Record struct {
	Name string `msgpack:"name"`
	// Version is the version of the program that ran last. A backup of the stopped server carries it.
	Version string `msgpack:"version"`
}

// RecordName is the name of the record that holds a group's application.
const RecordName = "application"

// Read returns a group's record, or nil if there is none. The error matches persistentlog.ErrDamaged if it is damaged.
func Read(store persistentlog.Snapshots, group raft.GroupID) (*Record, error) {
	records, ok := store.(persistentlog.Records)
	if !ok {
		return nil, nil
	}
	value, err := records.ReadRecord(group, RecordName)
	if errors.Is(err, persistentlog.ErrNoRecord) {
		return nil, nil
	}
	if err != nil {
		return nil, err
	}
	r := new(Record)
	if err := wire.DecodeClientValue(value, r); err != nil {
		return nil, fmt.Errorf("%w: the application's name in group %d: %w", persistentlog.ErrDamaged, group, err)
	}
	return r, nil
}

// Write replaces a group's record durably. It does nothing if the store cannot keep records.
func Write(store persistentlog.Snapshots, group raft.GroupID, r Record) error {
	records, ok := store.(persistentlog.Records)
	if !ok {
		return nil
	}
	value, err := wire.EncodeClientValue(r)
	if err != nil {
		return err
	}
	return records.WriteRecord(group, RecordName, value)
}
