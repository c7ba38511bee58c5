package main

import (
	"fmt"
	"math/rand/v2"
	"testing"

	"github.com/oarlock/oarlock/statemachine/smtest"
)

func TestSeatsAreDeterministic(t *testing.T) {
	smtest.Run(t, seats.New, smtest.Options{
		Command: func(r *rand.Rand) []byte {
			return seats.Encode(booking{Seat: fmt.Sprint(r.IntN(20)), Guest: fmt.Sprint(r.IntN(5))})
		},
		SnapshotsUnchecked: true, // A model's snapshots have no checksum; the server adds one.
	})
}
