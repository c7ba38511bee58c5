package tables

import (
	"bytes"
	"fmt"

	"github.com/oarlock/oarlock/cmd/oarlock/internal/statetext"
	"github.com/oarlock/oarlock/internal/rows"
	"github.com/oarlock/oarlock/internal/wire"
)

// A Selection has keys as the user has typed them. Each may have only its first parts, and a row must match all that are given.
type Selection struct {
	Key                     []string
	Prefix, From, After, To *string // To is excluded
}

// IsEmpty reports whether the selection has all rows.
func (s Selection) IsEmpty() bool {
	return len(s.Key) == 0 && [...]*string{s.Prefix, s.From, s.After, s.To} == [4]*string{}
}

// Narrow limits a request to the selected keys. isOneKey is true if s.Key has all parts of a key.
func (s Selection) Narrow(t *statetext.Table, r *wire.RowsRequest) (isOneKey bool, err error) {
	key, isWhole, err := t.EncodeKey(s.Key...)
	if err != nil {
		return false, err
	}
	keepPrefixes(r, key, key)
	if s.Prefix != nil {
		first, last, err := t.EncodePrefix(*s.Prefix)
		if err != nil {
			return false, fmt.Errorf("--prefix: %w", err)
		}
		keepPrefixes(r, first, last)
	}
	for _, bound := range []struct {
		flag string
		word *string
		keep func(*wire.RowsRequest, []byte)
	}{{"--from", s.From, keepFrom}, {"--after", s.After, keepAfter}, {"--to", s.To, keepBefore}} {
		if bound.word == nil {
			continue
		}
		key, _, err := t.EncodeKey(*bound.word)
		if err != nil {
			return false, fmt.Errorf("%s: %w", bound.flag, err)
		}
		bound.keep(r, key)
	}
	return isWhole && len(s.Key) > 0, nil
}

func keepFrom(r *wire.RowsRequest, key []byte) {
	if bytes.Compare(key, r.From) > 0 {
		r.From = key
	}
}

func keepBefore(r *wire.RowsRequest, key []byte) {
	if len(key) == 0 {
		keepNone(r)
	} else if len(r.To) == 0 || bytes.Compare(key, r.To) < 0 {
		r.To = key
	}
}

// keepPrefixes keeps the keys that begin with first, with last, or with anything between them.
func keepPrefixes(r *wire.RowsRequest, first, last []byte) {
	keepFrom(r, first)
	if end := rows.After(last); end != nil {
		keepBefore(r, end)
	}
}

func keepAfter(r *wire.RowsRequest, prefix []byte) {
	if first := rows.After(prefix); first != nil {
		keepFrom(r, first)
	} else {
		keepNone(r)
	}
}

// keepNone makes the range empty. An empty To would mean that it has no end.
func keepNone(r *wire.RowsRequest) {
	keepFrom(r, []byte{0})
	keepBefore(r, []byte{0})
}
