package main

import (
	"fmt"

	"github.com/oarlock/oarlock"
)

// hall is the replicated state.
type hall struct {
	Guests map[string]string // maps each booked seat to its guest
}

// booking is a command.
type booking struct{ Seat, Guest string }

// book executes a command on every server. It returns the number of booked seats.
func book(h *hall, _ oarlock.Entry, b booking) (int, error) {
	if guest, taken := h.Guests[b.Seat]; taken && guest != b.Guest {
		return 0, fmt.Errorf("seat %s is taken", b.Seat)
	}
	h.Guests[b.Seat] = b.Guest
	return len(h.Guests), nil
}

var seats = oarlock.NewModel(&hall{Guests: map[string]string{}}, book).Named("seats").Strict()
