package pebblestate

import (
	"math"
	"slices"

	"github.com/cockroachdb/pebble/v2"

	"github.com/oarlock/oarlock/internal/items"
	"github.com/oarlock/oarlock/statemachine"
)

// A Tx executes one command. Its reads see its own writes. The writes are committed when the function that received the
// Tx returns, and the Tx must not be used afterwards. All methods copy their arguments.
type Tx struct {
	View
	batch   *pebble.Batch // the changes of all commands since the last commit
	scratch []byte

	// undo lists the items that the current command has replaced. They share the memory of undoBytes.
	undo      []replaced
	undoBytes []byte

	// dueFloor is a lower bound on all expiry times. Scans of the deadlines start there, to skip the tombstones of expired keys.
	dueFloor   int64
	floorIsDue bool // a key expires at dueFloor
	noneIsDue  bool // no key expires at all

	topics *statemachine.Topics
}

// replaced is the earlier state of a key.
type replaced struct {
	items.Item
	existed bool
}

// Set stores a value that never expires, and reports whether the key existed.
func (tx *Tx) Set(key, value []byte) (existed bool) { return tx.SetExpiring(key, value, 0) }

// SetExpiring is like Set, but the key is deleted at the cluster time due, such as entry.Time plus a lifetime in
// nanoseconds. 0 means never. Commands never see an expired key. Queries may see it until the leader's timer has fired.
func (tx *Tx) SetExpiring(key, value []byte, due int64) (existed bool) {
	if due < 0 {
		due = 1 // the earliest time that does not mean "never"
	}
	old, existed := tx.lookUp(key)
	tx.remember(key, old, existed)
	tx.replace(old, existed, items.Item{Key: key, Value: value, Due: due}, true)
	return existed
}

// Delete deletes a key, and reports whether it existed.
func (tx *Tx) Delete(key []byte) (existed bool) {
	old, existed := tx.lookUp(key)
	if existed {
		tx.remember(key, old, true)
		tx.replace(old, true, items.Item{Key: key}, false)
	}
	return existed
}

// Rollback undoes the writes that the command has made so far. Call it before you return a result that rejects the command.
func (tx *Tx) Rollback() {
	for _, before := range slices.Backward(tx.undo) {
		current, exists := tx.lookUp(before.Key)
		tx.replace(current, exists, before.Item, before.existed)
	}
	tx.forgetUndo()
}

func (tx *Tx) remember(key []byte, old items.Item, existed bool) {
	start := len(tx.undoBytes)
	tx.undoBytes = append(append(tx.undoBytes, key...), old.Value...)
	copied := tx.undoBytes[start:]
	tx.undo = append(tx.undo, replaced{items.Item{Key: copied[:len(key)], Value: copied[len(key):], Due: old.Due}, existed})
}

func (tx *Tx) forgetUndo() {
	clear(tx.undo)
	tx.undo, tx.undoBytes = tx.undo[:0], tx.undoBytes[:0]
	if cap(tx.undoBytes) > tx.db.sizes.UndoBytes {
		tx.undo, tx.undoBytes = nil, nil
	}
}

// replace changes the item of the most recently looked-up key from old to next, or deletes it if exists is false. It
// also updates the key count, the hash and the deadlines.
func (tx *Tx) replace(old items.Item, existed bool, next items.Item, exists bool) {
	g := tx.meta.Generation
	if existed {
		tx.meta.Count--
		tx.meta.Hash -= old.Hash()
	}
	if old.Due != 0 && old.Due != next.Due {
		tx.scratch = g.deadlineKey(tx.scratch[:0], old.Due, next.Key)
		tx.deleteStored(tx.scratch)
		tx.floorIsDue = tx.floorIsDue && old.Due != tx.dueFloor
	}
	if next.Due != 0 && old.Due != next.Due {
		tx.scratch = g.deadlineKey(tx.scratch[:0], next.Due, next.Key)
		tx.setStored(tx.scratch, nil, true)
		if tx.noneIsDue || next.Due <= tx.dueFloor {
			tx.dueFloor, tx.floorIsDue, tx.noneIsDue = next.Due, true, false
		}
	}
	tx.lastFound = exists
	if exists {
		tx.meta.Count++
		tx.meta.Hash += next.Hash()
		tx.lastStored = appendStored(tx.lastStored[:0], next)
		tx.setStored(tx.lastKey, tx.lastStored, !existed)
	} else {
		tx.deleteStored(tx.lastKey)
	}
	tx.topics.ChangedBytes(next.Key)
}

func (tx *Tx) setStored(key, value []byte, isNew bool) {
	tx.checkSpace(len(key) + len(value))
	tx.check(tx.batch.Set(key, value, nil))
	tx.gaps.afterSet(key, value, isNew)
}

func (tx *Tx) deleteStored(key []byte) {
	tx.checkSpace(len(key))
	tx.check(tx.batch.Delete(key, nil))
	tx.gaps.afterDelete(key)
}

// checkSpace stops the replica if the batch cannot take size more bytes. Pebble would panic with a corruption error.
func (tx *Tx) checkSpace(size int) {
	if size > tx.db.batchBytesMax-tx.batch.Len() {
		tx.check(errBatchFull)
	}
}

// nextDue returns the time at which the next key expires.
func (tx *Tx) nextDue() (due int64, ok bool) {
	if !tx.floorIsDue && !tx.noneIsDue {
		tx.noneIsDue = true
		tx.scanDeadlines(math.MaxInt64, func(due int64, _ []byte) bool {
			tx.dueFloor, tx.floorIsDue, tx.noneIsDue = due, true, false
			return false
		})
	}
	if tx.noneIsDue {
		return 0, false
	}
	return tx.dueFloor, true
}

// expire deletes the keys that expire at or before now.
func (tx *Tx) expire(now int64) {
	if due, ok := tx.nextDue(); !ok || due > now {
		return
	}
	tx.scanDeadlines(now, func(_ int64, key []byte) bool {
		old, existed := tx.lookUp(key)
		tx.replace(old, existed, items.Item{Key: key}, false)
		return true
	})
	tx.dueFloor, tx.floorIsDue = now, false
}

// scanDeadlines calls the callback for every key that expires at or before the time last, earliest first. It stops if the
// callback returns false.
func (tx *Tx) scanDeadlines(last int64, each func(due int64, key []byte) bool) {
	g := tx.meta.Generation
	tx.scanStored(tx.gaps.view(), g.deadlineKey(nil, tx.dueFloor, nil), g.end(spaceDeadlines), func(stored, _ []byte) bool {
		due, key := parseDeadlineKey(stored)
		return due <= last && each(due, key)
	})
}
