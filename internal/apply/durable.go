package apply

import (
	"errors"
	"fmt"
	"runtime"

	"github.com/oarlock/oarlock/internal/wire"
	"github.com/oarlock/oarlock/statemachine"
)

// durableTransaction is the state of the current call to ApplyDurable.
type durableTransaction struct {
	collect   func() []statemachine.Record // Applier.collectRecords, bound once to avoid an allocation
	collected bool                         // the machine has called collect
	records   []statemachine.Record        // the records that collect returned
	outcomes  []outcome                    // the outcome of each pending command
}

// outcome is the result of a command, or the error that replaces it.
type outcome struct {
	result []byte
	err    error
}

// errChangesNotCalled stops a replica whose machine committed its state without the server's records for the same
// index.
var errChangesNotCalled = errors.New("ApplyDurable returned without calling changes (its callback argument), so the server's records were not stored with the state: call that callback in every transaction")

// PinThread keeps the calling goroutine on its thread until unpin is called, if m is durable and does not decline that.
// It must enclose all calls of a transaction, because a database such as LMDB ends a transaction only on the thread that
// began it (design/bindings.md#transactions).
func PinThread(m statemachine.Durable) (unpin func()) {
	if free, ok := m.(statemachine.ThreadIndependent); m == nil || ok && free.AnyThread() {
		return func() {}
	}
	runtime.LockOSThread()
	return runtime.UnlockOSThread
}

// commitDurable executes the pending batch on a durable machine. The same transaction stores the server's records: the
// applied index, the sessions, and the cached results of this batch.
func (a *Applier) commitDurable() error {
	if a.executed == a.index {
		return nil
	}
	if a.awaitsFirstVersion() {
		// Skip the transaction: no command has run, and the changed records will be stored by the first transaction.
		a.publishApplied()
		return nil
	}
	return a.runTransaction()
}

// runTransaction calls ApplyDurable, even if no entry was accepted since the last call.
func (a *Applier) runTransaction() error {
	a.results = append(a.results[:0], make([][]byte, len(a.entries))...)
	a.transaction.collected = false
	a.secureFeedMarks()
	defer PinThread(a.durable)()
	var err error
	executing(a.level(), a.entries, func() {
		err = a.durable.ApplyDurable(a.entries, a.results, uint64(a.index), a.transaction.collect)
	})
	if err == nil && !a.transaction.collected {
		err = errChangesNotCalled
	}
	if err != nil {
		return fmt.Errorf("entries %d to %d: %w", a.executed+1, a.index, err)
	}
	clear(a.recordChanges.records)
	a.recordChanges.records, a.transaction.records = a.recordChanges.records[:0], nil
	calls := a.pending
	for k := range calls {
		a.pending = calls[k+1:] // if a Completion panics, failPending must not complete it a second time
		a.countCommands(1)
		if done := calls[k].done; done != nil {
			done.completeAt(calls[k].index, a.transaction.outcomes[k].result, a.transaction.outcomes[k].err)
		}
	}
	clear(a.transaction.outcomes)
	a.clearBatch(calls)
	a.publishApplied()
	return nil
}

// collectRecords is the changes callback of ApplyDurable. It caches the results of the batch in their sessions, and
// returns every record that has changed. A second call returns the same records.
func (a *Applier) collectRecords() []statemachine.Record {
	b := &a.transaction
	if b.collected {
		return b.records
	}
	b.collected, b.outcomes = true, b.outcomes[:0]
	for k, c := range a.pending {
		a.sumResult(c.index, a.results[k])
		result, err := a.limitResult(a.results[k])
		b.outcomes = append(b.outcomes, outcome{result, err})
		if c.session != nil {
			a.sessions.storeResult(c.session, c.sequence, c.index, result, err)
		}
	}
	a.recordChanges.put([]byte{keyApplied}, wire.AppendApplied(nil, a.stampedRecord()))
	b.records = a.recordChanges.latestByKey()
	return b.records
}

// appliedRecord describes the last accepted entry in the form that snapshots and durable machines store.
func (a *Applier) appliedRecord() wire.Applied {
	return wire.Applied{
		Index: uint64(a.index), Term: uint64(a.term), Time: a.clusterTime, Chain: a.chain,
		MembershipIndex: uint64(a.membership.Index), Membership: wire.AppendMembership(nil, a.membership.Membership),
	}
}
