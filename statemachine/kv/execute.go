package kv

import (
	"bytes"
	"iter"
	"slices"

	"github.com/oarlock/oarlock/statemachine"
)

// View is the storage that Answer reads. *pebblestate.View implements it, and documents the methods.
type View interface {
	Get(key []byte) (value []byte, found bool)
	Due(key []byte) int64
	Scan(from, to []byte) iter.Seq2[[]byte, []byte]
	Len() int
	Hash() uint64
}

// Transaction is storage that Execute changes, such as a *pebblestate.Tx.
type Transaction interface {
	View
	SetExpiring(key, value []byte, due int64) (existed bool)
	Delete(key []byte) (existed bool)
}

// Execute is like Machine.Apply, but executes the command on tx. The keys that expire at or before the entry's time must
// already be deleted from tx.
func Execute(tx Transaction, entry statemachine.Entry) (result []byte) {
	code, number := execute(tx, entry)
	return appendResult(make([]byte, 0, 4), code, number)
}

func execute(tx Transaction, entry statemachine.Entry) (Code, uint64) {
	c, code := parseCommand(entry.Command)
	if code != CodeOK {
		return code, 0
	}
	switch c.op {
	case opPut:
		return CodeOK, boolToUint(tx.SetExpiring(c.key, c.value, expiryTime(entry.Time, c.ttl)))
	case opAppend:
		old, _ := tx.Get(c.key)
		length := len(old) + len(c.value)
		if length > ValueBytesMax {
			return CodeTooLarge, 0
		}
		tx.SetExpiring(c.key, slices.Concat(old, c.value), tx.Due(c.key))
		return CodeOK, uint64(length)
	case opCompareAndSet:
		if old, ok := tx.Get(c.key); ok != (c.expected != nil) || !bytes.Equal(old, c.expected) {
			return CodeOK, 0
		}
		tx.SetExpiring(c.key, c.value, expiryTime(entry.Time, c.ttl))
		return CodeOK, 1
	case opDelete:
		return CodeOK, boolToUint(tx.Delete(c.key))
	case opCompareAndDelete:
		old, ok := tx.Get(c.key)
		return CodeOK, boolToUint(ok && bytes.Equal(old, c.expected) && tx.Delete(c.key))
	}
	return CodeUnknownCommand, 0
}

func boolToUint(b bool) uint64 {
	if b {
		return 1
	}
	return 0
}
