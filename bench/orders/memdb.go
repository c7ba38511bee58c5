package orders

import (
	"bufio"
	"errors"
	"io"

	"github.com/hashicorp/go-memdb"
	"github.com/hashicorp/go-msgpack/v2/codec"
	"github.com/hashicorp/raft"
)

// This file has the state machine in the form that Consul and Nomad use: a command is a byte for its type and MessagePack, and
// runs as one transaction of go-memdb. The indexers without reflection are faster than theirs.

const (
	spanType = iota
	changeType

	ordersTable = "orders"
)

var msgpack = new(codec.MsgpackHandle)

func encode(value any) (encoded []byte, err error) {
	err = codec.NewEncoderBytes(&encoded, msgpack).Encode(value)
	return encoded, err
}

func decode(data []byte, into any) error { return codec.NewDecoderBytes(data, msgpack).Decode(into) }

type orderKey func(*Order) string

func terminated(key string) []byte { return append(append(make([]byte, 0, len(key)+1), key...), 0) }

// FromObject implements memdb.SingleIndexer.
func (k orderKey) FromObject(object any) (bool, []byte, error) {
	return true, terminated(k(object.(*Order))), nil
}

// FromArgs implements memdb.Indexer.
func (orderKey) FromArgs(args ...any) ([]byte, error) { return terminated(args[0].(string)), nil }

var schema = &memdb.DBSchema{Tables: map[string]*memdb.TableSchema{ordersTable: {Name: ordersTable, Indexes: map[string]*memdb.IndexSchema{
	"id":       {Name: "id", Unique: true, Indexer: orderKey(func(o *Order) string { return o.ID })},
	"customer": {Name: "customer", Indexer: orderKey(func(o *Order) string { return o.Customer })},
	"status":   {Name: "status", Indexer: orderKey(func(o *Order) string { return o.Status })},
}}}}

// memdbMachine implements raft.BatchingFSM.
type memdbMachine struct{ *memdb.MemDB }

// Apply returns an error or nil.
func (m memdbMachine) Apply(entry *raft.Log) any {
	txn := m.Txn(true)
	defer txn.Abort()
	execute := changeIn
	if entry.Data[0] == spanType {
		execute = addIn
	}
	if err := execute(txn, entry); err != nil {
		return err
	}
	txn.Commit()
	return nil
}

func (m memdbMachine) ApplyBatch(entries []*raft.Log) []any {
	results := make([]any, len(entries))
	for i, entry := range entries {
		if entry.Type == raft.LogCommand {
			results[i] = m.Apply(entry)
		}
	}
	return results
}

func addIn(txn *memdb.Txn, entry *raft.Log) error {
	var c span
	err := decode(entry.Data[1:], &c)
	for n := c.From; n < c.To && err == nil; n++ {
		err = txn.Insert(ordersTable, new(newOrder(n, c.Total)))
	}
	return err
}

func changeIn(txn *memdb.Txn, entry *raft.Log) error {
	var c Change
	if err := decode(entry.Data[1:], &c); err != nil {
		return err
	}
	stored, err := orderIn(txn, c.ID)
	if err != nil {
		return err
	}
	o := *stored // go-memdb forbids changing a stored object.
	o.Status, o.Cents, o.Updated = c.Status, c.Cents, entry.AppendedAt
	return txn.Insert(ordersTable, &o)
}

func orderIn(txn *memdb.Txn, id string) (*Order, error) {
	object, err := txn.First(ordersTable, "id", id)
	o, found := object.(*Order)
	return o, expect(found, err)
}

func (m memdbMachine) each(of Selection, visit func(*Order)) error {
	txn := m.Txn(false)
	find, index, key := txn.LowerBound, "id", of.From
	if of.Customer != "" {
		find, index, key = txn.Get, "customer", of.Customer
	}
	objects, err := find(ordersTable, index, key)
	for count := 0; count < ListRows && err == nil; count++ {
		o, found := objects.Next().(*Order)
		if !found {
			break
		}
		visit(o)
	}
	return err
}

func (m memdbMachine) Snapshot() (raft.FSMSnapshot, error) {
	objects, err := m.Txn(false).Get(ordersTable, "id")
	return memdbSnapshot{objects}, err
}

// Restore overwrites every row, because none is ever deleted.
func (m memdbMachine) Restore(snapshot io.ReadCloser) error {
	txn, rows := m.Txn(true), codec.NewDecoder(bufio.NewReader(snapshot), msgpack)
	defer txn.Abort()
	var err error
	for err == nil {
		o := new(Order)
		if err = rows.Decode(o); err == nil {
			err = txn.Insert(ordersTable, o)
		}
	}
	if errors.Is(err, io.EOF) {
		txn.Commit()
		err = nil
	}
	return errors.Join(err, snapshot.Close())
}

type memdbSnapshot struct{ objects memdb.ResultIterator }

func (s memdbSnapshot) Persist(sink raft.SnapshotSink) error {
	buffer := bufio.NewWriter(sink)
	rows := codec.NewEncoder(buffer, msgpack)
	var err error
	for o := s.objects.Next(); o != nil && err == nil; o = s.objects.Next() {
		err = rows.Encode(o)
	}
	if err = errors.Join(err, buffer.Flush()); err != nil {
		return errors.Join(err, sink.Cancel())
	}
	return sink.Close()
}

func (memdbSnapshot) Release() {}
