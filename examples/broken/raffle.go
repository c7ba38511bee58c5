// Package broken contains a correct state machine, a raffle, and several variants that each make one common mistake.
// Its tests show the message that reports each mistake.
package broken

import (
	"encoding/json"
	"fmt"
	"io"
	"maps"
	"slices"
	"strconv"
	"strings"

	"github.com/oarlock/oarlock/statemachine"
)

// Raffle is the correct state machine. The command "join NAME" returns a ticket number, and "draw" returns the winner's
// name. A query takes a name and returns that person's ticket number.
type Raffle struct {
	Tickets map[string]int // ticket number of each name
	Next    int            // the number of the next ticket
	Winners []string
}

// New returns a raffle that nobody has joined.
func New() *Raffle { return &Raffle{Tickets: map[string]int{}} }

// Application implements statemachine.Identified, so that no other program opens a raffle's store.
func (*Raffle) Application() (name, version string) { return "raffle", "1" }

// Apply implements statemachine.StateMachine.
func (r *Raffle) Apply(e statemachine.Entry) []byte {
	if name, ok := strings.CutPrefix(string(e.Command), "join "); ok {
		return r.join(name)
	}
	names := slices.Sorted(maps.Keys(r.Tickets)) // the same order on every server
	if string(e.Command) != "draw" || len(names) == 0 {
		return []byte("no") // report an invalid command as an ordinary result
	}
	// The winner must be derived from the entry, because the entry is the only input that all servers share.
	return r.wins(names[e.Index*2654435761%uint64(len(names))])
}

func (r *Raffle) join(name string) []byte {
	name = strings.ToValidUTF8(name, "?") // JSON cannot store invalid UTF-8.
	r.Next++
	r.Tickets[name] = r.Next
	return strconv.AppendInt(nil, int64(r.Next), 10)
}

func (r *Raffle) wins(name string) []byte {
	delete(r.Tickets, name)
	r.Winners = append(r.Winners, name)
	return []byte(name)
}

// Query implements statemachine.StateMachine.
func (r *Raffle) Query(name []byte) ([]byte, error) {
	ticket, ok := r.Tickets[string(name)]
	if !ok {
		return nil, fmt.Errorf("%q has not joined", name)
	}
	return strconv.AppendInt(nil, int64(ticket), 10), nil
}

// Snapshot implements statemachine.StateMachine. JSON sorts the names, so equal states have equal snapshots.
func (r *Raffle) Snapshot() (statemachine.Snapshot, error) {
	state, err := json.Marshal(r)
	return statemachine.Encoded(state), err
}

// Restore implements statemachine.StateMachine.
func (r *Raffle) Restore(snapshot io.Reader) error {
	restored := New()
	if err := json.NewDecoder(snapshot).Decode(restored); err != nil {
		return err
	}
	*r = *restored
	return nil
}
