package replicatest_test

import (
	"encoding/binary"
	"encoding/json"
	"fmt"
	"hash/fnv"
	"io"
	"strings"

	"github.com/oarlock/oarlock/statemachine"
)

// historyMachine is a state machine that records every command with a running hash. The hash identifies which commands
// a reader has seen, and in which order. A command's result is the number of commands so far. The command "due ..."
// sets a timer.
type historyMachine struct {
	Commands []string
	Sums     []uint64
	Due      int64
	Expired  []string
}

const timerDelay = int64(150e6)

func (t *historyMachine) sum() uint64 {
	if len(t.Sums) == 0 {
		return 0
	}
	return t.Sums[len(t.Sums)-1]
}

// Apply implements statemachine.StateMachine.
func (t *historyMachine) Apply(e statemachine.Entry) []byte {
	h := fnv.New64a()
	_, _ = h.Write(binary.BigEndian.AppendUint64(nil, t.sum()))
	_, _ = h.Write(e.Command)
	_, _ = fmt.Fprint(h, e.Index, e.Term, e.Time)
	t.Commands = append(t.Commands, string(e.Command))
	t.Sums = append(t.Sums, h.Sum64())
	if strings.HasPrefix(string(e.Command), "due ") {
		t.Due = e.Time + timerDelay
	}
	if strings.HasPrefix(string(e.Command), "large ") {
		return make([]byte, resultBytesMax+1)
	}
	return fmt.Append(nil, len(t.Commands))
}

// Query implements statemachine.StateMachine.
func (t *historyMachine) Query([]byte) ([]byte, error) {
	return fmt.Appendf(nil, "%d %d", len(t.Commands), t.sum()), nil
}

// NextDue implements statemachine.Scheduled.
func (t *historyMachine) NextDue() (int64, bool) { return t.Due, t.Due != 0 }

// Expire implements statemachine.Scheduled.
func (t *historyMachine) Expire(index uint64, nanos int64) {
	if t.Due != 0 && t.Due <= nanos {
		t.Expired = append(t.Expired, fmt.Sprint(index, " ", nanos))
		t.Due = 0
	}
}

// Snapshot implements statemachine.StateMachine.
func (t *historyMachine) Snapshot() (statemachine.Snapshot, error) {
	b, err := json.Marshal(t)
	return statemachine.Encoded(b), err
}

// Restore implements statemachine.StateMachine.
func (t *historyMachine) Restore(r io.Reader) error {
	*t = historyMachine{}
	return json.NewDecoder(r).Decode(t)
}

// batchHistoryMachine executes commands in batches.
type batchHistoryMachine struct{ historyMachine }

// ApplyBatch implements statemachine.BatchApplier.
func (t *batchHistoryMachine) ApplyBatch(entries []statemachine.Entry, results [][]byte) {
	for i, e := range entries {
		results[i] = t.Apply(e)
	}
}

// durableHistoryMachine has its own storage, whose latest transactions a crash may lose.
type durableHistoryMachine struct {
	historyMachine
	storage *machineStorage
}

type machineStorage struct {
	transactions []storedTransaction
	durableCount int // the number of transactions that are known to be durable
}

type storedTransaction struct {
	index   uint64
	state   []byte
	records map[string]string
}

// crash drops the latest n transactions, except those that an earlier Load has returned.
func (b *machineStorage) crash(n int) {
	b.transactions = b.transactions[:max(min(b.durableCount, len(b.transactions)), len(b.transactions)-n)]
}

// Load implements statemachine.Durable.
func (t *durableHistoryMachine) Load() (uint64, []statemachine.Record, error) {
	n := len(t.storage.transactions)
	t.storage.durableCount = n
	if n == 0 {
		return 0, nil, nil
	}
	last := t.storage.transactions[n-1]
	var records []statemachine.Record
	for k, v := range last.records {
		records = append(records, statemachine.Record{Key: []byte(k), Value: []byte(v)})
	}
	return last.index, records, json.Unmarshal(last.state, &t.historyMachine)
}

// ApplyDurable implements statemachine.Durable.
func (t *durableHistoryMachine) ApplyDurable(entries []statemachine.Entry, results [][]byte, through uint64, changes func() []statemachine.Record) error {
	for i, e := range entries {
		results[i] = t.Apply(e)
	}
	return t.commit(through, changes(), false)
}

// RestoreDurable implements statemachine.Durable.
func (t *durableHistoryMachine) RestoreDurable(r io.Reader, index uint64, records []statemachine.Record) error {
	if err := t.Restore(r); err != nil {
		return err
	}
	return t.commit(index, records, true)
}

func (t *durableHistoryMachine) commit(index uint64, changes []statemachine.Record, anew bool) error {
	state, err := json.Marshal(&t.historyMachine)
	if err != nil {
		return err
	}
	next := storedTransaction{index: index, state: state, records: make(map[string]string)}
	if n := len(t.storage.transactions); n > 0 && !anew {
		for k, v := range t.storage.transactions[n-1].records {
			next.records[k] = v
		}
	}
	for _, c := range changes {
		if c.Value == nil {
			delete(next.records, string(c.Key))
		} else {
			next.records[string(c.Key)] = string(c.Value)
		}
	}
	t.storage.transactions = append(t.storage.transactions, next)
	return nil
}
