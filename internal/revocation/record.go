package revocation

import (
	"errors"
	"fmt"

	"github.com/oarlock/oarlock/internal/wire"
	"github.com/oarlock/oarlock/persistentlog"
	"github.com/oarlock/oarlock/raft"
)

// RecordName is the name of the default group's local record that holds a server's list.
const RecordName = "revocations"

// record is the content of that record (docs/dev/internal-formats.md).
type record struct {
	List []byte `msgpack:"list"`
	// Restored is set until a server has compared the list with its files. Lines then says nothing.
	Restored bool              `msgpack:"restored,omitempty"`
	Lines    map[string]int    `msgpack:"lines,omitempty"`
	Vanished map[string]uint64 `msgpack:"vanished,omitempty"`
}

// readRecord treats a missing record like that of a restore with an empty list.
func readRecord(from persistentlog.Records) (r record, _ List, _ error) {
	value, err := from.ReadRecord(raft.DefaultGroup, RecordName)
	if errors.Is(err, persistentlog.ErrNoRecord) {
		return record{Restored: true}, nil, nil
	} else if err != nil {
		return r, nil, err
	}
	var list List
	if err = wire.DecodeClientValue(value, &r); err == nil {
		list, err = Decode(r.List)
	}
	if err != nil {
		return record{}, nil, fmt.Errorf("%w: the record %s: %w", persistentlog.ErrDamaged, RecordName, err)
	}
	if _, isIncomplete := list[incompleteName]; isIncomplete {
		delete(list, incompleteName)
		return r, list, fmt.Errorf("%w: it was already in the cluster of the restored backup", persistentlog.ErrDamaged)
	}
	return r, list, nil
}

func writeRecord(to persistentlog.Records, r record) error {
	value, err := wire.EncodeClientValue(r)
	if err != nil {
		return err
	}
	return to.WriteRecord(raft.DefaultGroup, RecordName, value)
}

// Read returns the list in the store of a stopped server. With an error that matches persistentlog.ErrDamaged, it may
// return a part of it.
func Read(from persistentlog.Records) (List, error) {
	_, list, err := readRecord(from)
	return list, err
}

// Restore writes the encoded list of a backup into a new store.
func Restore(to persistentlog.Records, encoded []byte) error {
	if list, err := Decode(encoded); err != nil || len(list) == 0 {
		return err
	}
	return writeRecord(to, record{List: encoded, Restored: true})
}
