// Package contradiction defines the local record of a replica whose log contradicts its leader's
// (design/members.md#histories). Such a log may be the only copy of some writes, so nothing may run on it, repair it or
// erase it while the record exists.
package contradiction

import (
	"errors"
	"fmt"
	"slices"

	"github.com/oarlock/oarlock/internal/wire"
	"github.com/oarlock/oarlock/persistentlog"
	"github.com/oarlock/oarlock/raft"
)

// RecordName is the name of the local record.
const RecordName = "contradiction"

// ErrFound is matched by the errors that report a contradiction. They never match persistentlog.ErrDamaged, which would
// start a repair.
var ErrFound = errors.New("this server's log contradicts the leader's")

const advice = "the servers were probably restored from copies of different moments, and this data directory may have the only " +
	"copy of some writes: stop the server, move the directory aside, and replace the disk as if it were lost; " +
	"`oarlock recover DIRECTORY` can save those writes"

// Record is the evidence of a contradiction.
type Record struct {
	Store  raft.StoreID  `msgpack:"store"`
	Leader raft.ServerID `msgpack:"leader"`
	Index  raft.Index    `msgpack:"index"` // an entry of the store that the leader lacks
}

// Err describes the contradiction, and the way out.
func (r Record) Err(group raft.GroupID) error {
	if r.Leader == 0 {
		return fmt.Errorf("%w: in group %d, whose record of the details is damaged; %s", ErrFound, group, advice)
	}
	return fmt.Errorf("%w: in group %d, the log of server %d differs at entry %d or earlier; %s", ErrFound, group, r.Leader, r.Index, advice)
}

// Check returns an error that matches ErrFound if one of the stores has recorded a contradiction in a group. Any other
// error means that the record could not be read. records may be nil.
func Check(records persistentlog.Records, group raft.GroupID, stores ...raft.StoreID) error {
	_, err := Read(records, group, stores...)
	return err
}

// Read is like Check, and also returns the record. A damaged record is zero.
func Read(records persistentlog.Records, group raft.GroupID, stores ...raft.StoreID) (Record, error) {
	if records == nil {
		return Record{}, nil
	}
	var record Record
	value, err := records.ReadRecord(group, RecordName)
	if err == nil {
		err = wire.DecodeClientValue(value, &record)
	}
	switch {
	case errors.Is(err, persistentlog.ErrNoRecord):
		return Record{}, nil
	case errors.Is(err, persistentlog.ErrDamaged), errors.Is(err, wire.ErrMalformed):
		return Record{}, Record{}.Err(group)
	case err != nil:
		return Record{}, fmt.Errorf("read the record %q of group %d: %w", RecordName, group, err)
	case slices.Contains(stores, record.Store):
		return record, record.Err(group)
	}
	return Record{}, nil
}
