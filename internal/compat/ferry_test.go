package compat

import (
	"errors"
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock"
	"github.com/oarlock/oarlock/statemachine"
)

// This file is the application that wrote testdata/*/ferry*. It must compile against 0.9.0, and behave as it did then.
// Its log has commands that fail half way, from before and after the activation of atomic commands.

type (
	ferry struct {
		Tickets oarlock.Table[int, ticket]
		Expiry  oarlock.Timers
		Sold    int
	}
	ticket struct {
		Deck  string
		Seats []int
	}
)

var ticketsByDeck = oarlock.NewIndex(func(_ int, t ticket) []string { return []string{t.Deck} })

func (f *ferry) sell(e oarlock.Entry, n int) (string, error) {
	deck := fmt.Sprint("deck ", n%3)
	before, _ := f.Tickets.Get(n % 11)
	f.Sold++
	f.Tickets.Put(n%11, ticket{Deck: deck, Seats: append(before.Seats, n)})
	f.Expiry.Set(e, fmt.Sprint(n), 1000*time.Hour)
	switch n % 5 {
	case 1:
		f.Tickets.Delete((n + 10) % 11)
		return "", errors.New("the deck is full")
	case 3:
		f.Tickets.Put(-1, ticket{Deck: strings.Repeat("x", 17<<20)}) // The field is too large, which ends the command.
	}
	return fmt.Sprint(f.Sold, slices.Collect(ticketsByDeck.Find(&f.Tickets, deck))), nil
}

func (f *ferry) show([]byte) ([]byte, error) {
	text := fmt.Appendln(nil, f.Sold)
	for _, number := range ticketsByDeck.Of(&f.Tickets).Backward().All() {
		row, _ := f.Tickets.Get(number)
		text = fmt.Appendln(text, number, row)
	}
	for n := range 40 {
		if _, isSet := f.Expiry.Due(fmt.Sprint(n)); isSet {
			text = fmt.Append(text, " ", n)
		}
	}
	return text, nil
}

func newFerryModel() *oarlock.Model[*ferry, int, string] {
	m := oarlock.NewModel(&ferry{Tickets: oarlock.Indexed(ticketsByDeck)}, (*ferry).sell).Named("ferry")
	m.OnTimer("Expiry", func(*ferry, oarlock.Entry, string) {})
	m.Query = (*ferry).show
	return m
}

// continueFerry restarts a store with the atomic program, retries its calls, and executes further commands.
func continueFerry(t *testing.T, dir string, with settings, calls []sessionCall) (r harborRecording) {
	model := newFerryModel().Atomic()
	machine := model.New()
	s := startHarbor(t, dir, with, machine)
	for _, c := range calls {
		r.Sessions = append(r.Sessions, s.execute(c))
	}
	r.Stored = linesOfState(s)
	require.NoError(t, s.Close())
	r.Schema, r.Hash = itemsBelowLevel3(machine), machine.(statemachine.Hasher).StateHash()
	s = startHarbor(t, dir, with, model.New())
	for n := 30; n < 35; n++ {
		result, err := s.Propose(s.ctx, model.Encode(n))
		require.NoError(t, err)
		r.Results = append(r.Results, fmt.Sprintf("%q", result))
	}
	require.NoError(t, s.Close())
	s = startHarbor(t, dir, with, model.New())
	r.Final = linesOfState(s)
	require.NoError(t, s.Close())
	return r
}
