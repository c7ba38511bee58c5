package server_test

import (
	"fmt"
	"slices"
	"strings"

	"github.com/oarlock/oarlock/raft"
	"github.com/oarlock/oarlock/statemachine"
)

// release is a release of the test application.
type release struct {
	lowest, highest uint64
	schema          []string
}

// ruleKeeper makes a ledger versioned and typed. It writes each migration and each change of the schema into the ledger.
type ruleKeeper struct {
	release
	book    *ledger
	version uint64
	active  statemachine.Schema
}

func (k *ruleKeeper) Versions() (lowest, highest uint64) { return k.lowest, k.highest }
func (k *ruleKeeper) SetVersion(active uint64)           { k.version = active }
func (k *ruleKeeper) Schema() []string                   { return k.schema }

func (k *ruleKeeper) SetSchema(active statemachine.Schema) error {
	k.active = active
	return nil
}

func (k *ruleKeeper) ChangeSchema(next []string) error {
	k.book.Apply(statemachine.Entry{Command: []byte("schema " + strings.Join(next, ","))})
	return nil
}

func (k *ruleKeeper) Migrate(to uint64, e statemachine.Entry) error {
	if to != k.version+1 {
		return fmt.Errorf("the state has version %d", k.version)
	}
	e.Command = fmt.Appendf(nil, "migrate %d", to)
	k.book.Apply(e)
	return nil
}

// label appends the rules that the machine has been told to a command.
func (k *ruleKeeper) label(e statemachine.Entry) statemachine.Entry {
	if k.version < k.lowest || k.version > k.highest {
		panic(fmt.Sprintf("release %v has to execute version %d", k.release, k.version))
	}
	e.Command = fmt.Appendf(nil, "%s v%d [%s]", e.Command, k.version, strings.Join(k.active.Items, ","))
	return e
}

// versionedLedger records each command together with the active version and schema.
type versionedLedger struct {
	ledger
	ruleKeeper
}

func (l *versionedLedger) Apply(e statemachine.Entry) []byte { return l.ledger.Apply(l.label(e)) }

// durableVersionedLedger is a versionedLedger with its own storage.
type durableVersionedLedger struct {
	durableLedger
	ruleKeeper
}

func (l *durableVersionedLedger) ApplyDurable(
	entries []statemachine.Entry, results [][]byte, through uint64, changes func() []statemachine.Record,
) error {
	entries = slices.Clone(entries)
	for i := range entries {
		entries[i] = l.label(entries[i])
	}
	return l.durableLedger.ApplyDurable(entries, results, through, changes)
}

// releases holds the release that each server runs after its next start. The entry 0 is the default.
type releases map[raft.ServerID]release

// withReleases gives a cluster versioned ledgers.
func withReleases(installed releases, durable bool) func(*cluster) {
	return func(c *cluster) {
		c.machine = func(m *member) statemachine.StateMachine {
			r, ok := installed[m.id]
			if !ok {
				r = installed[0]
			}
			if durable {
				l := &durableVersionedLedger{durableLedger: durableLedger{disk: &m.disk}}
				l.ruleKeeper = ruleKeeper{release: r, book: &l.ledger}
				return l
			}
			l := new(versionedLedger)
			l.ruleKeeper = ruleKeeper{release: r, book: &l.ledger}
			return l
		}
	}
}
