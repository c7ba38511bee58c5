package pebblestate

import (
	"encoding/binary"
	"iter"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock/internal/rows"
	"github.com/oarlock/oarlock/statemachine"
	"github.com/oarlock/oarlock/statemachine/kv"
)

// A keySet is what a workload uses of a store.
type keySet interface {
	has(key uint64) bool
	put(key uint64)
	remove(key uint64)
	list(countMax int) []uint64 // returns the first keys
}

// A workloadStore runs commands on one of the interfaces to a database.
type workloadStore struct {
	run   func(command func(keySet))
	close func() error
	db    *database
}

var workloadStores = map[string]func(t testing.TB, dir string, o Options) workloadStore{
	"table": openTreeKeys, "tx": openTxKeys, "kv": openKVKeys,
}

const poolSize = 10

// reusingWorkloads has commands that use the same few keys for ever. n counts them from 0.
var reusingWorkloads = map[string]func(s keySet, n uint64){
	"lock": func(s keySet, n uint64) {
		if key := n % poolSize; s.has(key) {
			s.remove(key)
		} else {
			s.put(key)
		}
	},
	"pool": func(s keySet, n uint64) { // A job takes the first idle worker, and an earlier worker returns.
		s.put(n * 7 % poolSize)
		s.put(n * 3 % poolSize)
		s.remove(s.list(1)[0])
	},
	"marks": func(s keySet, n uint64) {
		s.put(n % poolSize)
		s.put(n * 3 % poolSize)
		for _, key := range s.list(poolSize) {
			s.remove(key)
		}
	},
	"overwrite": func(s keySet, n uint64) {
		s.has(n % poolSize)
		s.put(n % poolSize)
	},
	"overwrite-and-list": func(s keySet, n uint64) {
		s.put(n % poolSize)
		s.list(poolSize + 1)
	},
}

var workloadValue = make([]byte, 20)

func encodeKey(key uint64) []byte { return binary.BigEndian.AppendUint64(nil, key) }

func firstKeys(all iter.Seq2[[]byte, []byte], countMax int) (keys []uint64) {
	for key := range all {
		keys = append(keys, binary.BigEndian.Uint64(key))
		if len(keys) == countMax {
			break
		}
	}
	return keys
}

type treeKeys struct{ tree rows.Tree }

func openTreeKeys(t testing.TB, dir string, o Options) workloadStore {
	o.forRows = true
	db, err := openDatabase(dir, o)
	require.NoError(t, err)
	store := &rowStore{db: db}
	keys := treeKeys{store.NewTree()}
	return workloadStore{func(command func(keySet)) { command(keys) }, store.Close, db}
}

func (k treeKeys) has(key uint64) bool {
	_, found := k.tree.Get(encodeKey(key))
	return found
}

func (k treeKeys) put(key uint64) { k.tree.Set(encodeKey(key), workloadValue) }

func (k treeKeys) remove(key uint64) {
	if k.has(key) { // A table does the same.
		k.tree.Delete(encodeKey(key))
	}
}

func (k treeKeys) list(countMax int) []uint64 { return firstKeys(k.tree.Range(rows.Span{}), countMax) }

// txKeys makes the calls of a Go application, which are also those of C's store.
type txKeys struct{ tx *Tx }

func openTxKeys(t testing.TB, dir string, o Options) workloadStore {
	var next func(keySet)
	o.Query = func(*View, []byte) ([]byte, error) { return nil, nil }
	o.Apply = func(tx *Tx, _ statemachine.Entry) []byte {
		next(txKeys{tx})
		return nil
	}
	m, err := Open(dir, o)
	require.NoError(t, err)
	return workloadStore{func(command func(keySet)) {
		next = command
		applyOne(t, m, nil)
	}, m.Close, m.db}
}

func applyOne(t testing.TB, m *Machine, command []byte) {
	index := m.tx.meta.Index + 1
	if err := m.ApplyDurable([]statemachine.Entry{{Index: index, Command: command}}, make([][]byte, 1), index, noRecords); err != nil {
		t.Fatal(err)
	}
}

func (k txKeys) has(key uint64) bool {
	_, found := k.tx.Get(encodeKey(key))
	return found
}

func (k txKeys) put(key uint64)             { k.tx.Set(encodeKey(key), workloadValue) }
func (k txKeys) remove(key uint64)          { k.tx.Delete(encodeKey(key)) }
func (k txKeys) list(countMax int) []uint64 { return firstKeys(k.tx.Scan(nil, nil), countMax) }

// kvKeys uses the database as the key-value store does: each write is a command, and each read is a query.
type kvKeys struct {
	t    testing.TB
	m    *Machine
	next func(*View)
}

func openKVKeys(t testing.TB, dir string, o Options) workloadStore {
	k := &kvKeys{t: t}
	o.Apply = func(tx *Tx, entry statemachine.Entry) []byte { return kv.Execute(tx, entry) }
	o.Query = func(view *View, _ []byte) ([]byte, error) {
		k.next(view)
		return nil, nil
	}
	var err error
	k.m, err = Open(dir, o)
	require.NoError(t, err)
	return workloadStore{func(command func(keySet)) { command(k) }, k.m.Close, k.m.db}
}

func (k *kvKeys) query(read func(*View)) {
	k.next = read
	if _, err := k.m.Query(nil); err != nil {
		k.t.Fatal(err)
	}
}

func (k *kvKeys) has(key uint64) (found bool) {
	k.query(func(view *View) { _, found = view.Get(encodeKey(key)) })
	return found
}

func (k *kvKeys) put(key uint64)    { applyOne(k.t, k.m, kv.Put(encodeKey(key), workloadValue)) }
func (k *kvKeys) remove(key uint64) { applyOne(k.t, k.m, kv.Delete(encodeKey(key))) }

func (k *kvKeys) list(countMax int) (keys []uint64) {
	k.query(func(view *View) { keys = firstKeys(view.Scan(nil, nil), countMax) })
	return keys
}

// A workload is a store and the commands that it executes.
type workload struct {
	workloadStore
	command func(s keySet, n uint64)
	done    uint64
}

func (w *workload) advance(commands int) {
	for range commands {
		w.run(func(s keySet) { w.command(s, w.done) })
		w.done++
	}
}
