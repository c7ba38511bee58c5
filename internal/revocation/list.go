// Package revocation has the list of revoked clients that the servers of a cluster share, and the rules by which they
// exchange it (design/operations.md#revocation). It starts no goroutine and reads no clock.
package revocation

import (
	"cmp"
	"crypto/sha256"
	"encoding/binary"
	"fmt"
	"maps"
	"slices"

	"github.com/vmihailenco/msgpack/v5"

	"github.com/oarlock/oarlock/internal/wire"
)

// An Entry has the stamps of one name. A stamp is a time in milliseconds since 1970, or a small count if the time is unknown.
type Entry struct {
	Revoked uint64 // the stamp of the latest revocation
	Lifted  uint64 // the stamp of the latest revocation that was lifted
	Lines   uint64 // the most lines with the name that a server had at that lift
}

// IsRevoked reports whether the name is refused.
func (e Entry) IsRevoked() bool { return e.Revoked > e.Lifted }

// OldestStamp is the stamp of a line of unknown age. Every lift outranks it.
const OldestStamp = 1

// A List has an entry for each name that was ever revoked. Names are in lower case. Its methods do not change it.
type List map[string]Entry

// Merge returns a list that knows all that l and other know.
func (l List) Merge(other List) List {
	merged := make(List, len(l))
	maps.Copy(merged, l)
	for name, e := range other {
		own := l[name]
		hasLaterLift := cmp.Or(cmp.Compare(e.Lifted, own.Lifted), cmp.Compare(e.Lines, own.Lines)) > 0
		if hasLaterLift {
			own.Lifted, own.Lines = e.Lifted, e.Lines
		}
		own.Revoked = max(own.Revoked, e.Revoked)
		merged[name] = own
	}
	return merged
}

// incompleteName is a name that no client has. In a backup, it marks a list that may lack names.
const incompleteName = ""

// Incomplete returns the list with a mark. A server that is restored with it treats its list as damaged.
func (l List) Incomplete() List { return l.Merge(List{incompleteName: {Revoked: OldestStamp}}) }

// Revoked returns the names that are refused, in ascending order.
func (l List) Revoked() []string {
	return slices.DeleteFunc(slices.Sorted(maps.Keys(l)), func(name string) bool { return !l[name].IsRevoked() })
}

// encodedEntry is an element of an encoded list (docs/spec/formats.md).
type encodedEntry struct {
	_msgpack               struct{} `msgpack:",as_array"` //nolint:unused // The tag chooses the encoding.
	Name                   string
	Revoked, Lifted, Lines uint64
}

// entryOverheadBytes is about what an encoded entry needs beside its name.
const entryOverheadBytes = 31

// Encode returns the same bytes for equal lists, and nil for an empty one.
func (l List) Encode() []byte {
	if len(l) == 0 {
		return nil
	}
	var entries []encodedEntry
	for _, name := range slices.Sorted(maps.Keys(l)) {
		entries = append(entries, encodedEntry{Name: name, Revoked: l[name].Revoked, Lifted: l[name].Lifted, Lines: l[name].Lines})
	}
	encoded, err := msgpack.Marshal(entries)
	if err != nil {
		panic(err) // Strings and integers can always be encoded.
	}
	return encoded
}

// Decode is the inverse of Encode. Its error matches wire.ErrMalformed.
func Decode(encoded []byte) (List, error) {
	var entries []encodedEntry
	if len(encoded) > 0 {
		if err := wire.DecodeClientValue(encoded, &entries); err != nil {
			return nil, fmt.Errorf("the list of revoked names: %w", err)
		}
	}
	l := make(List, len(entries))
	for _, e := range entries {
		l[e.Name] = Entry{Revoked: e.Revoked, Lifted: e.Lifted, Lines: e.Lines}
	}
	return l, nil
}

// Digest identifies an encoded list. It is 0 for the empty one.
func Digest(encoded []byte) uint64 {
	if len(encoded) == 0 {
		return 0
	}
	sum := sha256.Sum256(encoded)
	return binary.BigEndian.Uint64(sum[:])
}
