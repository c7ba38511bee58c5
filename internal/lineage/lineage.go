// Package lineage encodes a raft.Lineage, for the leader's notice and for a replica's local record (design/consensus.md#old-copies).
package lineage

import (
	"errors"
	"fmt"

	"github.com/oarlock/oarlock/internal/wire"
	"github.com/oarlock/oarlock/persistentlog"
	"github.com/oarlock/oarlock/raft"
)

// RecordName is the name of the local record.
const RecordName = "lineage"

// Encoded is a raft.Lineage in the form for MessagePack.
type Encoded struct {
	Marks    []mark  `msgpack:"marks"`
	Origins  Origins `msgpack:"origins"`
	Accepted bool    `msgpack:"accepted,omitempty"`
}

type mark struct {
	ID    raft.ServerID `msgpack:"id"`
	Store raft.StoreID  `msgpack:"store"`
	Term  raft.Term     `msgpack:"term"`
	Index raft.Index    `msgpack:"index"`
	Old   bool          `msgpack:"old,omitempty"`
}

// Origins has the term, the first entry and the leader of each origin. Keys would double the size of a notice.
type Origins [][3]uint64

// Encode converts l.
func Encode(l raft.Lineage) Encoded {
	e := Encoded{Accepted: l.Accepted}
	for _, m := range l.Marks {
		e.Marks = append(e.Marks, mark{ID: m.ID, Store: m.Store, Term: m.Saved.Term, Index: m.Saved.Index, Old: m.Old})
	}
	for _, o := range l.Origins {
		e.Origins = append(e.Origins, [3]uint64{uint64(o.Term), uint64(o.First), o.Leader})
	}
	return e
}

// Decode reverses Encode.
func (e Encoded) Decode() raft.Lineage {
	l := raft.Lineage{Origins: e.Origins.Decode(), Accepted: e.Accepted}
	for _, m := range e.Marks {
		l.Marks = append(l.Marks, raft.StoreMark{ID: m.ID, Store: m.Store, Saved: raft.Mark{Term: m.Term, Index: m.Index}, Old: m.Old})
	}
	return l
}

// Decode returns the origins.
func (all Origins) Decode() (origins []raft.Origin) {
	for _, o := range all {
		origins = append(origins, raft.Origin{Term: raft.Term(o[0]), First: raft.Index(o[1]), Leader: o[2]})
	}
	return origins
}

// Owner is the replica that has written a record. A repair or a restore may leave the record of another one behind.
type Owner struct {
	Store   raft.StoreID `msgpack:"store"`
	History uint64       `msgpack:"history"` // wire.HistoryOf the bootstrap record
}

// Record is the value of the local record.
type Record struct {
	Owner   Owner   `msgpack:"owner"`
	Lineage Encoded `msgpack:"lineage"`
}

// Read returns what the owner has recorded, which may be nothing. records may be nil.
func Read(records persistentlog.Records, group raft.GroupID, owner Owner) (raft.Lineage, error) {
	if records == nil {
		return raft.Lineage{}, nil
	}
	var record Record
	value, err := records.ReadRecord(group, RecordName)
	if err == nil {
		err = wire.DecodeClientValue(value, &record)
	}
	switch {
	case err != nil && !errors.Is(err, persistentlog.ErrNoRecord):
		return raft.Lineage{}, fmt.Errorf("read the record %q of group %d: %w", RecordName, group, err)
	case record.Owner != owner:
		return raft.Lineage{}, nil
	}
	return record.Lineage.Decode(), nil
}

// Write replaces the record.
func Write(records persistentlog.Records, group raft.GroupID, record Record) error {
	value, err := wire.EncodeClientValue(record)
	if err != nil {
		return err
	}
	return records.WriteRecord(group, RecordName, value)
}
