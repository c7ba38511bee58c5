package persistentlog

import (
	"encoding/binary"
	"errors"
	"fmt"
	"maps"
	"slices"
	"sync"

	"github.com/oarlock/oarlock/raft"
)

// A pack is one record that holds the small records of 256 groups with consecutive ids. Concurrent writes to a pack
// share their syncs. Without packs, opening thousands of new groups would take minutes: each group writes two records
// at its first start, which would cost a directory, two files and six syncs. If a record is both in a pack and in a
// file of its own, the value in the pack is used.
const (
	packRecord   = "pack"
	packIDBits   = 8
	packValueMax = 1 << 10 // a larger value gets a file of its own
)

// isPacked reports whether a record may be stored in a pack, a file shared by 256 groups. Damage to a pack affects many
// groups, so packs hold only records that a server can recreate. The default group's records are never packed.
func isPacked(group raft.GroupID, name string) bool {
	return group != raft.DefaultGroup && (name == "application" || name == "empty_state" || name == "placement")
}

// packGroup returns the artificial group id whose directory holds the pack for the given group.
func packGroup(group raft.GroupID) raft.GroupID { return ^(group >> packIDBits) ^ 1<<59 }

// packKey returns a record's key within its pack: the low byte of the group id, followed by the record's name.
func packKey(group raft.GroupID, name string) string { return string([]byte{byte(group)}) + name }

// pack caches one pack file, which holds the small records of 256 groups.
type pack struct {
	files   *Files
	id      raft.GroupID
	writeMu sync.Mutex // held while the pack is written; lock it before mu

	mu      sync.Mutex
	values  map[string][]byte // the durable entries, or nil if they must be read again
	damage  error             // the error that showed the stored pack to be damaged, or nil
	pending *packWrite        // the changes for the next write, or nil
}

// packWrite is a batch of changes that are written to a pack together. pack.writeMu guards done and err.
type packWrite struct {
	changes map[string][]byte // a nil value deletes the entry
	done    bool
	err     error
}

func (f *Files) packOf(group raft.GroupID) *pack {
	id := packGroup(group)
	p, ok := f.packs.Load(id)
	if !ok {
		p, _ = f.packs.LoadOrStore(id, &pack{files: f, id: id})
	}
	return p.(*pack)
}

// load reads the pack unless it is cached. The caller holds mu.
func (p *pack) load() error {
	if p.values != nil {
		return nil
	}
	b, err := p.files.readOwnFile(p.id, packRecord)
	var values map[string][]byte
	if err == nil || errors.Is(err, ErrNoRecord) {
		values, err = decodePack(b)
	}
	p.damage = nil
	if errors.Is(err, ErrDamaged) {
		values, p.damage, err = make(map[string][]byte), err, nil
	}
	p.values = values
	return err
}

// read returns an entry, or nil if there is none.
func (p *pack) read(key string) ([]byte, error) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if err := p.load(); err != nil {
		return nil, err
	}
	return slices.Clone(p.values[key]), p.damage
}

// write sets an entry durably, or deletes it if value is nil. If the stored pack is damaged, write replaces it with a
// pack that holds only the new changes.
func (p *pack) write(key string, value []byte) error {
	p.mu.Lock()
	if p.pending == nil {
		p.pending = &packWrite{changes: make(map[string][]byte)}
	}
	w := p.pending
	w.changes[key] = value
	p.mu.Unlock()

	p.writeMu.Lock()
	defer p.writeMu.Unlock()
	if !w.done {
		w.done, w.err = true, errors.New("persistentlog: the write of a record was interrupted by a panic")
		w.err = p.commit(w)
	}
	return w.err
}

func (p *pack) commit(w *packWrite) error {
	next, err := p.takePending()
	if err != nil {
		return err
	}
	maps.Copy(next, w.changes)
	maps.DeleteFunc(next, func(_ string, value []byte) bool { return value == nil })
	err = p.files.writeOwnFile(p.id, packRecord, encodePack(next))
	p.mu.Lock()
	defer p.mu.Unlock()
	p.values, p.damage = next, nil
	if err != nil {
		p.values = nil // Drop the cached values, because the disk may have either version.
	}
	return err
}

// takePending clears p.pending, so that later changes go into the next write. It returns a copy of the pack's durable
// entries.
func (p *pack) takePending() (map[string][]byte, error) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.pending = nil
	err := p.load()
	return maps.Clone(p.values), err
}

// encodePack encodes each key followed by its value, in key order. Both are prefixed with their length as a varint.
func encodePack(values map[string][]byte) (b []byte) {
	for _, key := range slices.Sorted(maps.Keys(values)) {
		b = append(binary.AppendUvarint(b, uint64(len(key))), key...)
		b = append(binary.AppendUvarint(b, uint64(len(values[key]))), values[key]...)
	}
	return b
}

func decodePack(b []byte) (map[string][]byte, error) {
	values := make(map[string][]byte)
	for len(b) > 0 {
		var fields [2][]byte
		for k := range fields {
			size, n := binary.Uvarint(b)
			if n <= 0 || size > uint64(len(b)-n) {
				return nil, fmt.Errorf("%w: a pack of records is incomplete", ErrDamaged)
			}
			fields[k], b = b[n:n+int(size)], b[n+int(size):]
		}
		values[string(fields[0])] = fields[1]
	}
	return values, nil
}
