package server_test

import (
	"bytes"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"slices"
	"strings"
	"sync"

	"github.com/oarlock/oarlock/internal/wire"
	"github.com/oarlock/oarlock/statemachine"
)

// ledger is a state machine that records every command with its index, so that a test can see what was executed, in
// which order and how often. The result of a command is the number of commands so far. A few commands have special
// effects.
type ledger struct {
	mu            sync.Mutex
	entries       []string
	expired       []string
	due           int64 // the time of the timer; 0 if there is none
	ignoresExpire bool  // Expire does nothing, so the timer stays due

	hold        chan struct{} // the command "hold" blocks on this channel
	holding     chan struct{} // signalled when the command "hold" starts to block
	snapshotErr error         // the error that Snapshot returns
}

func (l *ledger) Apply(e statemachine.Entry) []byte {
	command := string(e.Command)
	if command == "panic" {
		panic("the ledger was told to")
	}
	if command == "broken" {
		panic(&statemachine.Broken{Err: errors.New("the ledger lost a page")})
	}
	if command == "hold" {
		l.holding <- struct{}{}
		<-l.hold
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	l.entries = append(l.entries, fmt.Sprintf("%d %s", e.Index, command))
	var n int
	if _, err := fmt.Sscanf(command, "due %d", &n); err == nil {
		l.due = e.Time + int64(n)
	}
	if _, err := fmt.Sscanf(command, "large %d", &n); err == nil {
		return make([]byte, n)
	}
	return fmt.Appendf(nil, "%d", len(l.entries))
}

func (l *ledger) Query(q []byte) ([]byte, error) {
	if string(q) == "panic" {
		panic("the ledger was asked to")
	}
	if string(q) == "broken" {
		panic(&statemachine.Broken{Err: fmt.Errorf("the ledger lost a page: %w", wire.ErrBusy)})
	}
	if gone, ok := strings.CutPrefix(string(q), "without "); ok && strings.Contains(l.dump(), gone) {
		return nil, statemachine.NotYet(gone)
	}
	if string(q) == "error" {
		return nil, errors.New("the ledger has no answer")
	}
	return []byte(l.dump()), nil
}

// commands returns the executed commands, without their indexes.
func (l *ledger) commands() []string {
	l.mu.Lock()
	defer l.mu.Unlock()
	var all []string
	for _, e := range l.entries {
		_, command, _ := strings.Cut(e, " ")
		all = append(all, command)
	}
	return all
}

// dump returns the executed commands with their indexes.
func (l *ledger) dump() string {
	l.mu.Lock()
	defer l.mu.Unlock()
	return strings.Join(l.entries, "\n")
}

// expiries returns the indexes at which the timer fired.
func (l *ledger) expiries() []string {
	l.mu.Lock()
	defer l.mu.Unlock()
	return slices.Clone(l.expired)
}

func (l *ledger) NextDue() (int64, bool) {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.due, l.due != 0
}

func (l *ledger) Expire(index uint64, nanos int64) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.due != 0 && l.due <= nanos && !l.ignoresExpire {
		l.expired = append(l.expired, fmt.Sprint(index))
		l.due = 0
	}
}

type ledgerImage struct{ data []byte }

func (i ledgerImage) WriteTo(w io.Writer) (int64, error) {
	n, err := w.Write(i.data)
	return int64(n), err
}

func (i ledgerImage) Close() error { return nil }

func (l *ledger) Snapshot() (statemachine.Snapshot, error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.snapshotErr != nil {
		return nil, l.snapshotErr
	}
	b := binary.BigEndian.AppendUint64(nil, uint64(l.due))
	for _, e := range l.entries {
		b = binary.BigEndian.AppendUint32(b, uint32(len(e)))
		b = append(b, e...)
	}
	return ledgerImage{b}, nil
}

func (l *ledger) Restore(r io.Reader) error {
	b, err := io.ReadAll(r)
	if err != nil {
		return err
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	l.due, b = int64(binary.BigEndian.Uint64(b)), b[8:]
	l.entries = nil
	for len(b) > 0 {
		n := binary.BigEndian.Uint32(b)
		l.entries = append(l.entries, string(b[4:4+n]))
		b = b[4+n:]
	}
	return nil
}

// batchLedger is a ledger that takes commands in batches.
type batchLedger struct{ ledger }

func (l *batchLedger) ApplyBatch(entries []statemachine.Entry, results [][]byte) {
	for i, e := range entries {
		results[i] = l.Apply(e)
	}
}

// concurrentLedger is a ledger whose queries may run concurrently with Apply.
type concurrentLedger struct{ ledger }

func (l *concurrentLedger) ConcurrentQuery() {}

// durableLedger is a ledger whose storage survives a restart. The storage keeps each transaction separately, so that a
// test can drop the latest ones as a crash would.
type durableLedger struct {
	ledger
	disk *ledgerStorage
}

type ledgerStorage struct {
	mu           sync.Mutex
	transactions []ledgerTransaction

	failAt          int  // the transaction that fails, counted from 1; 0 if none does
	failAfterCommit bool // that transaction fails after its commit instead of before
}

var errTransactionFailed = errors.New("the vault broke")

type ledgerTransaction struct {
	index   uint64
	state   []byte
	records map[string][]byte
}

func (d *ledgerStorage) last() ledgerTransaction {
	d.mu.Lock()
	defer d.mu.Unlock()
	if len(d.transactions) == 0 {
		return ledgerTransaction{}
	}
	return d.transactions[len(d.transactions)-1]
}

func (d *ledgerStorage) dropLatest(n int) {
	d.mu.Lock()
	defer d.mu.Unlock()
	d.transactions = d.transactions[:max(0, len(d.transactions)-n)]
}

func (v *durableLedger) Load() (uint64, []statemachine.Record, error) {
	last := v.disk.last()
	if last.state != nil {
		if err := v.Restore(bytes.NewReader(last.state)); err != nil {
			return 0, nil, err
		}
	}
	var records []statemachine.Record
	for k, value := range last.records {
		records = append(records, statemachine.Record{Key: []byte(k), Value: value})
	}
	return last.index, records, nil
}

func (v *durableLedger) ApplyDurable(entries []statemachine.Entry, results [][]byte, through uint64, changes func() []statemachine.Record) error {
	for i, e := range entries {
		results[i] = v.Apply(e)
	}
	v.disk.mu.Lock()
	broke, after := len(v.disk.transactions)+1 == v.disk.failAt, v.disk.failAfterCommit
	if broke {
		v.disk.failAt = 0
	}
	v.disk.mu.Unlock()
	records := changes()
	if broke && !after {
		return errTransactionFailed
	}
	if err := v.commit(through, records, false); err != nil || !broke {
		return err
	}
	return errTransactionFailed
}

func (v *durableLedger) commit(through uint64, changes []statemachine.Record, anew bool) error {
	image, err := v.Snapshot()
	if err != nil {
		return err
	}
	step := ledgerTransaction{index: through, state: image.(ledgerImage).data, records: make(map[string][]byte)}
	if !anew {
		for k, value := range v.disk.last().records {
			step.records[k] = value
		}
	}
	for _, c := range changes {
		if c.Value == nil {
			delete(step.records, string(c.Key))
		} else {
			step.records[string(c.Key)] = bytes.Clone(c.Value)
		}
	}
	v.disk.mu.Lock()
	defer v.disk.mu.Unlock()
	v.disk.transactions = append(v.disk.transactions, step)
	return nil
}

func (v *durableLedger) RestoreDurable(r io.Reader, index uint64, records []statemachine.Record) error {
	if err := v.Restore(r); err != nil {
		return err
	}
	return v.commit(index, records, true)
}
