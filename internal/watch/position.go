package watch

import (
	"encoding/base64"
	"encoding/binary"
	"errors"
)

// A position says what a reader has: the listed rows, with all changes before a key of an entry. The zero value is in no
// history.
type position struct {
	index uint64
	key   []byte // empty at the beginning of the entry
	check uint64 // see Past.checkOf

	isListing bool
	unlisted  []byte // during a listing, the reader lacks the rows from this key on
}

// positionHeadBytes is the size of the fixed fields: the index, the check, the key's length, and 1 during a listing.
const positionHeadBytes = 8 + 8 + 4 + 1

func (p position) text() string {
	out := binary.BigEndian.AppendUint64(make([]byte, 0, positionHeadBytes), p.index)
	out = binary.BigEndian.AppendUint64(out, p.check)
	out = append(binary.BigEndian.AppendUint32(out, uint32(len(p.key))), 0)
	if p.isListing {
		out[positionHeadBytes-1] = 1
	}
	return base64.RawURLEncoding.EncodeToString(append(append(out, p.key...), p.unlisted...))
}

var errBadPosition = errors.New("the position is not from a watch; pass the position of a batch unchanged, or an empty one")

func parsePosition(text string) (position, error) {
	if text == "" {
		return position{}, nil
	}
	data, err := base64.RawURLEncoding.DecodeString(text)
	if err != nil || len(data) < positionHeadBytes {
		return position{}, errBadPosition
	}
	keyBytes, listing, keys := binary.BigEndian.Uint32(data[16:]), data[positionHeadBytes-1], data[positionHeadBytes:]
	if uint64(keyBytes) > uint64(len(keys)) || listing > 1 {
		return position{}, errBadPosition
	}
	return position{
		index: binary.BigEndian.Uint64(data), check: binary.BigEndian.Uint64(data[8:]),
		key: keys[:keyBytes], isListing: listing == 1, unlisted: keys[keyBytes:],
	}, nil
}
