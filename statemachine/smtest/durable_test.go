package smtest_test

import (
	"bytes"
	"io"
	"maps"

	"github.com/oarlock/oarlock/statemachine"
)

// disk is the storage of a durableLedger. A crash loses the latest transactions.
type disk struct {
	stable  storedImage
	crashes int
	pending []storedImage // the contents after each transaction that is not durable yet
}

// storedImage is the contents of the storage at one index.
type storedImage struct {
	index   uint64
	state   []byte
	records map[string]string
}

// durableLedger is a Durable state machine whose storage is in memory, so that tests can simulate crashes. The ledger's
// fault selects a deliberate bug.
type durableLedger struct {
	*ledger
	disk    *disk
	index   uint64
	records map[string]string
}

func newDurableLedger(fault string) *durableLedger {
	d := &disk{}
	v := &durableLedger{ledger: newLedger(fault), disk: d, records: map[string]string{}}
	d.stable = v.image()
	return v
}

func (v *durableLedger) image() storedImage {
	return storedImage{index: v.index, state: v.encode(), records: maps.Clone(v.records)}
}

// reopen simulates a crash of a durableLedger, and returns a new one on the same disk.
func reopen(m statemachine.StateMachine) (statemachine.StateMachine, error) {
	old := m.(*durableLedger)
	d := old.disk
	if n := len(d.pending); n > 0 {
		switch old.fault {
		case "makes records durable before the state":
			d.stable.records = d.pending[n-1].records
		case "makes the index durable before the state":
			d.stable.index = d.pending[n-1].index
		case "forgets its records":
			d.stable.records = nil
		}
	}
	d.crashes++
	if old.fault == "forgets what was complete" && d.crashes == 4 {
		d.stable = newDurableLedger("").disk.stable
	}
	d.pending = nil
	v := &durableLedger{ledger: newLedger(old.fault), disk: d, index: d.stable.index, records: maps.Clone(d.stable.records)}
	return v, v.Restore(bytes.NewReader(d.stable.state))
}

func (v *durableLedger) Load() (uint64, []statemachine.Record, error) {
	var records []statemachine.Record
	for k, value := range v.records {
		records = append(records, statemachine.Record{Key: []byte(k), Value: []byte(value)})
	}
	return v.index, records, nil
}

func (v *durableLedger) ApplyDurable(entries []statemachine.Entry, results [][]byte, through uint64, changes func() []statemachine.Record) error {
	var records []statemachine.Record
	if v.fault == "asks for the changes before the results" {
		records = changes()
	}
	for i, e := range entries {
		results[i] = v.Apply(e)
		if v.fault == "commits inside a transaction" && i == 2 {
			v.index = e.Index
			v.disk.stable, v.disk.pending = v.image(), nil
		}
	}
	v.index = through
	switch v.fault {
	case "asks for the changes before the results", "never asks for the changes":
	case "asks for the changes twice":
		changes()
		fallthrough
	default:
		records = changes()
	}
	for _, c := range records {
		switch {
		case c.Value != nil:
			v.records[string(c.Key)] = string(c.Value)
		case v.fault != "keeps deleted records":
			delete(v.records, string(c.Key))
		}
	}
	v.disk.pending = append(v.disk.pending, v.image())
	if len(v.disk.pending) > 3 {
		v.disk.stable, v.disk.pending = v.disk.pending[0], v.disk.pending[1:]
	}
	return nil
}

func (v *durableLedger) RestoreDurable(stream io.Reader, index uint64, records []statemachine.Record) error {
	if v.fault == "RestoreDurable sets records first" {
		v.records = map[string]string{}
		v.disk.stable = v.image()
	}
	if err := v.Restore(stream); err != nil {
		return err
	}
	v.index, v.records = index, map[string]string{}
	for _, r := range records {
		v.records[string(r.Key)] = string(r.Value)
	}
	v.disk.stable, v.disk.pending = v.image(), nil
	return nil
}
