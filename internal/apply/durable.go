package apply

import (
	"errors"
	"fmt"

	"github.com/oarlock/oarlock/internal/wire"
	"github.com/oarlock/oarlock/statemachine"
)

// durableTransaction is what a durable machine's transaction under way has told so far.
type durableTransaction struct {
	collect   func() []statemachine.Record // applier.collect, once for all calls
	collected bool                         // the machine has asked for the changes
	records   []statemachine.Record        // what it was given
	outcomes  []outcome                    // what each command's waiter is told
}

// outcome is the result of a command, or the error that replaces it.
type outcome struct {
	result []byte
	err    error
}

// errChangesNotCalled is what a machine is stopped for that keeps its state and not the records of the same index.
var errChangesNotCalled = errors.New("ApplyDurable returned without calling changes (its callback argument), so the server's records were not stored with the state: call that callback in every transaction")

// commitDurable has a durable machine execute the batch under way, in one transaction with all that it changes of the server's
// own state: where the machine stands, the sessions, and the results that they keep of this very batch.
func (a *Applier) commitDurable() error {
	if a.executed == a.index {
		return nil
	}
	a.results = append(a.results[:0], make([][]byte, len(a.entries))...)
	a.transaction.collected = false
	err := a.durable.ApplyDurable(a.entries, a.results, uint64(a.index), a.transaction.collect)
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
		a.pending = calls[k+1:] // everybody is answered once, even if a waiter panics
		a.commandCount.Add(1)
		if done := calls[k].done; done != nil {
			done.completeAt(calls[k].index, a.transaction.outcomes[k].result, a.transaction.outcomes[k].err)
		}
	}
	clear(a.transaction.outcomes)
	a.clearBatch(calls)
	a.publishApplied()
	return nil
}

// collectRecords is what the machine calls once the results are there: it settles the batch's commands in their sessions and
// returns every record that is another one now. A machine that asks again gets the same answer.
func (a *Applier) collectRecords() []statemachine.Record {
	b := &a.transaction
	if b.collected {
		return b.records
	}
	b.collected, b.outcomes = true, b.outcomes[:0]
	for k, c := range a.pending {
		result, err := a.limitResult(a.results[k])
		b.outcomes = append(b.outcomes, outcome{result, err})
		if c.session != nil {
			a.sessions.storeResult(c.session, c.sequence, result, err)
		}
	}
	a.recordChanges.put([]byte{keyApplied}, wire.AppendApplied(nil, a.appliedRecord()))
	b.records = a.recordChanges.latestByKey()
	return b.records
}

// appliedRecord is where the machine stands, as its snapshots and its records say it.
func (a *Applier) appliedRecord() wire.Applied {
	return wire.Applied{
		Index: uint64(a.index), Term: uint64(a.term), Time: a.clusterTime, Chain: a.chain,
		MembershipIndex: uint64(a.membership.Index), Membership: wire.AppendMembership(nil, a.membership.Membership),
	}
}
