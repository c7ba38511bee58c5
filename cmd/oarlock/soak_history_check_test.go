package main

import (
	"errors"
	"fmt"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock/client"
)

func TestSoakCheckDetectsInvalidHistories(t *testing.T) {
	t.Parallel()
	// These helpers build a successful write with the resulting value, a failed write, and a read.
	write := func(from, to time.Duration, word, value string) soakCall {
		return soakCall{began: from, ended: to, word: word, length: len(value)}
	}
	fails := func(word string, err error) soakCall { return soakCall{ended: 2, word: word, err: err} }
	read := func(from, to time.Duration, value string) soakCall {
		return soakCall{began: from, ended: to, length: len(value), hash: extendHash(emptyValueHash, value)}
	}
	unknown := fmt.Errorf("after 30 s: %w", client.ErrUnknown)
	a, b := write(0, 1, "a;", "a;"), write(2, 4, "b;", "a;b;")
	for _, c := range []struct {
		name, last string
		calls      []soakCall
		says       string
	}{
		{"all in order", "a;b;", []soakCall{a, b, read(5, 6, "a;b;")}, ""},
		{"a read beside a write sees it or not", "a;b;", []soakCall{a, b, read(3, 5, "a;b;"), read(3, 5, "a;")}, ""},
		{"lost", "b;", []soakCall{a}, `"a;" was acknowledged after 1ns, and is lost`},
		{"doubled", "a;b;a;", []soakCall{a, b}, `"a;" was executed 2 times`},
		{"stale", "a;b;", []soakCall{a, b, read(5, 6, "a;")}, "no order explains"},
		{"a read that sees the future", "a;b;", []soakCall{a, read(1, 1, "a;b;"), b}, "no order explains"},
		{"seen and gone again", "a;", []soakCall{read(0, 1, "b;"), write(4, 5, "a;", "a;")}, "no order explains"},
		{"out of nowhere", "a;z;", []soakCall{a}, `it has "z;", which nobody has written`},
		{"unknown, but there", "c;a;", []soakCall{write(5, 6, "c;", "c;"), read(7, 8, "c;"), fails("a;", unknown)}, ""},
		{"unknown, never executed", "c;", []soakCall{write(5, 6, "c;", "c;"), fails("a;", unknown)}, ""},
		{"refused, and executed", "a;", []soakCall{fails("a;", client.ErrNotSent)}, "was told that it was not"},
		{"refused", "", []soakCall{fails("a;", errors.New("no room"))}, ""},
	} {
		t.Run(c.name, func(t *testing.T) {
			err := (&soakKey{name: "k", calls: c.calls}).check(c.last)
			if c.says == "" {
				require.NoError(t, err)
				return
			}
			require.ErrorContains(t, err, c.says)
		})
	}
}
