package smtest_test

import (
	"bytes"
	"errors"
	"fmt"
	"io"
	"math/rand/v2"
	"slices"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock/statemachine"
	"github.com/oarlock/oarlock/statemachine/smtest"
)

// edition adds versions to a ledger. Version 2 marks every result, and its migration sets the key 0 to the number of
// keys. The ledger's fault selects a deliberate bug.
type edition struct {
	of              *ledger
	lowest, highest uint64
	active          uint64
}

func (e *edition) Versions() (lowest, highest uint64) { return e.lowest, e.highest }
func (e *edition) SetVersion(active uint64)           { e.active = active }

func (e *edition) Migrate(to uint64, at statemachine.Entry) error {
	l := e.of
	switch {
	case to != e.active+1 || at.Index == 0 || at.Command != nil:
		return fmt.Errorf("called for version %d in version %d, at %+v", to, e.active, at)
	case len(l.values) == 0:
		return nil
	case l.fault == "Migrate fails":
		return errors.New("too many keys")
	case l.fault == "Migrate is random":
		l.values[0] = fmt.Append(nil, rand.Uint64())
	case l.fault == "Migrate changes what snapshots omit":
		l.queries = 1
	default:
		l.values[0] = fmt.Append(nil, len(l.values))
	}
	return nil
}

func (e *edition) Admit(command []byte) error {
	if e.of.fault == "Admit changes the state" {
		delete(e.of.values, 'a')
	}
	if len(command) < 3 {
		return errors.New("too short")
	}
	return nil
}

func (e *edition) mark(result []byte) []byte {
	if e.active == 0 {
		panic("the active version was not set")
	}
	if e.active > 1 || e.highest > 1 && e.of.fault == "ignores the active version" {
		return fmt.Append(result, " in version 2 ", e.of.queries)
	}
	return result
}

type versionedLedger struct {
	*ledger
	*edition
}

func newVersionedLedger(fault string, lowest, highest uint64) statemachine.StateMachine {
	l := newLedger(fault)
	return versionedLedger{l, &edition{of: l, lowest: lowest, highest: highest}}
}

func (v versionedLedger) Apply(e statemachine.Entry) []byte { return v.mark(v.ledger.Apply(e)) }

func (v versionedLedger) Snapshot() (statemachine.Snapshot, error) {
	if v.fault == "writes the new format too early" && v.highest > 1 {
		return statemachine.Encoded(append([]byte{0xff}, v.encode()...)), nil
	}
	return v.ledger.Snapshot()
}

func (v versionedLedger) Restore(r io.Reader) error {
	stream, err := io.ReadAll(r)
	if err != nil {
		return err
	}
	v.active = 0 // The caller must set the version again.
	if v.fault == "writes the new format too early" && v.highest > 1 {
		stream = bytes.TrimPrefix(stream, []byte{0xff})
	}
	return v.ledger.Restore(bytes.NewReader(stream))
}

func TestUpgradeFindsEachMistakeOfANewProgram(t *testing.T) {
	for fault, want := range map[string]string{
		"":                                    "",
		"ignores the active version":          "in version 1, command 0",
		"writes the new format too early":     "the previous program cannot restore a snapshot of the new one",
		"Migrate fails":                       "Migrate to version 2 returned an error",
		"Migrate is random":                   "after the activation of version 2",
		"Migrate changes what snapshots omit": "on one that was restored from a snapshot taken after the activation",
		"Admit changes the state":             "Admit changes nothing",
		"drops the active version":            "it must implement version 1 too",
	} {
		t.Run(fault, func(t *testing.T) {
			lowest := uint64(1)
			if fault == "drops the active version" {
				lowest = 2
			}
			report, err := smtest.Check(func() statemachine.StateMachine { return newVersionedLedger(fault, lowest, 2) }, smtest.Options{
				Command: ledgerCommand, Commands: 40, SnapshotsUnchecked: true,
				Previous: func() statemachine.StateMachine { return newVersionedLedger("", 1, 1) },
			})
			require.NoError(t, err)
			if want == "" {
				require.NoError(t, report.Err())
			} else {
				require.ErrorContains(t, report.Err(), want)
			}
		})
	}
}

func TestMigrationIsCheckedWithoutAPreviousProgram(t *testing.T) {
	factory := func() statemachine.StateMachine { return newVersionedLedger("Migrate is random", 1, 2) }
	report, err := smtest.Check(factory, smtest.Options{Command: ledgerCommand, Commands: 40})
	require.NoError(t, err)
	require.ErrorContains(t, report.Err(), "after the activation of version 2")
}

type versionedDurableLedger struct {
	*durableLedger
	*edition
}

func withEdition(v *durableLedger, highest uint64) statemachine.StateMachine {
	return versionedDurableLedger{v, &edition{of: v.ledger, lowest: 1, highest: highest}}
}

func (v versionedDurableLedger) Migrate(to uint64, at statemachine.Entry) error {
	err := v.edition.Migrate(to, at)
	if v.fault == "commits the migration by itself" && len(v.values) > 0 {
		v.disk.stable, v.disk.pending = v.image(), nil
	}
	return err
}

func TestUpgradeOfADurableMachineSurvivesCrashes(t *testing.T) {
	for fault, want := range map[string]string{"": "", "commits the migration by itself": "one that crashed after the activation"} {
		reopenAsNew := func(m statemachine.StateMachine) (statemachine.StateMachine, error) {
			again, err := reopen(m.(versionedDurableLedger).durableLedger)
			return withEdition(again.(*durableLedger), 2), err
		}
		report, err := smtest.Check(func() statemachine.StateMachine { return withEdition(newDurableLedger(fault), 2) }, smtest.Options{
			Command: ledgerCommand, Commands: 40, Reopen: reopenAsNew, ReopenPrevious: reopenAsNew,
			Previous: func() statemachine.StateMachine { return withEdition(newDurableLedger(""), 1) },
		})
		require.NoError(t, err)
		if want == "" {
			require.NoError(t, report.Err())
		} else {
			require.ErrorContains(t, report.Err(), want)
		}
	}
}

// countingLedger has a counter that snapshots omit until the schema has it.
type countingLedger struct {
	*ledger
	items, active []string
	count         byte
}

func (c *countingLedger) Schema() []string { return c.items }

func (c *countingLedger) SetSchema(active statemachine.Schema) error {
	c.active = active.Items
	return nil
}

func (c *countingLedger) ChangeSchema([]string) error {
	if c.fault != "keeps an added field" {
		c.count = 0
	}
	return nil
}

func (c *countingLedger) Apply(e statemachine.Entry) []byte {
	c.count++
	if slices.Contains(c.active, "count") {
		c.values[1] = []byte{c.count}
	}
	return c.ledger.Apply(e)
}

func (c *countingLedger) Restore(r io.Reader) error {
	if err := c.ledger.Restore(r); err != nil {
		return err
	}
	c.count = 0
	if len(c.values[1]) == 1 {
		c.count = c.values[1][0]
	}
	return nil
}

func TestUpgradeActivatesTheNewSchema(t *testing.T) {
	for _, fault := range []string{"", "keeps an added field"} {
		factory := func() statemachine.StateMachine {
			return &countingLedger{ledger: newLedger(fault), items: []string{"values", "count"}}
		}
		report, err := smtest.Check(factory, smtest.Options{
			Command: ledgerCommand, Commands: 40,
			Previous: func() statemachine.StateMachine {
				return &countingLedger{ledger: newLedger(""), items: []string{"values"}}
			},
		})
		require.NoError(t, err)
		require.Equal(t, fault != "", report.Err() != nil, "%q: %v", fault, report.Err())
	}
}
