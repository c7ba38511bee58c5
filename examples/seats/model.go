package main

import (
	"fmt"

	"github.com/oarlock/oarlock"
)

// hall is the replicated state.
type hall struct {
	Guests oarlock.Table[string, string] // the guest of each booked seat
}

// booking is a command.
type booking struct{ Seat, Guest string }

// book executes a command on every server. It returns the number of booked seats.
func book(h *hall, _ oarlock.Entry, b booking) (int, error) {
	if guest, taken := h.Guests.Get(b.Seat); taken && guest != b.Guest {
		return 0, fmt.Errorf("seat %s is taken", b.Seat)
	}
	h.Guests.Put(b.Seat, b.Guest)
	return h.Guests.Len(), nil
}

var seats = oarlock.NewModel(&hall{}, book).Named("seats")
