package broken

import (
	"encoding/json"
	"io"
	"math/rand/v2"
	"strings"
	"sync"
	"time"

	"github.com/oarlock/oarlock/statemachine"
)

// MapOrder picks the first name in a map as the winner. Map iteration order is random, so servers pick different
// winners.
type MapOrder struct{ *Raffle }

// Apply implements statemachine.StateMachine.
func (m MapOrder) Apply(e statemachine.Entry) []byte {
	if string(e.Command) == "draw" {
		for name := range m.Tickets {
			return m.wins(name)
		}
	}
	return m.Raffle.Apply(e)
}

// RandomNumbers picks the winner with a random number, which differs from server to server.
type RandomNumbers struct{ *Raffle }

// Apply implements statemachine.StateMachine.
func (m RandomNumbers) Apply(e statemachine.Entry) []byte {
	if string(e.Command) == "draw" {
		e.Index = rand.Uint64()
	}
	return m.Raffle.Apply(e)
}

// WallClock derives ticket numbers from time.Now, which differs from server to server. It should use Entry.Time.
type WallClock struct{ *Raffle }

// Apply implements statemachine.StateMachine.
func (m WallClock) Apply(e statemachine.Entry) []byte {
	if strings.HasPrefix(string(e.Command), "join ") {
		m.Next = int(time.Now().UnixNano())
	}
	return m.Raffle.Apply(e)
}

// LiveSnapshot reads the state when the snapshot is written instead of when it is captured, so the snapshot includes
// commands executed in between. Its lock silences the race detector, but does not fix the bug.
type LiveSnapshot struct {
	*Raffle
	lock *sync.Mutex
}

// Apply implements statemachine.StateMachine.
func (m LiveSnapshot) Apply(e statemachine.Entry) []byte {
	m.lock.Lock()
	defer m.lock.Unlock()
	return m.Raffle.Apply(e)
}

// Snapshot implements statemachine.StateMachine.
func (m LiveSnapshot) Snapshot() (statemachine.Snapshot, error) { return live(m), nil }

type live LiveSnapshot

func (l live) WriteTo(w io.Writer) (int64, error) {
	l.lock.Lock()
	defer l.lock.Unlock()
	state, err := json.Marshal(l.Raffle)
	if err != nil {
		return 0, err
	}
	n, err := w.Write(state)
	return int64(n), err
}

func (l live) Close() error { return nil }

// LiveMap takes a shallow copy for its snapshot, so the snapshot shares a map with Apply. Under real load, Go's runtime
// detects the concurrent map access and terminates the program.
type LiveMap struct{ *Raffle }

// Snapshot implements statemachine.StateMachine.
func (m LiveMap) Snapshot() (statemachine.Snapshot, error) {
	copied := *m.Raffle
	return live{&copied, new(sync.Mutex)}, nil
}

// Forgetful does not restore the next ticket number from the snapshot. This typically happens when a field is added to
// the state but not to Restore.
type Forgetful struct{ *Raffle }

// Restore implements statemachine.StateMachine.
func (m Forgetful) Restore(snapshot io.Reader) error {
	err := m.Raffle.Restore(snapshot)
	m.Next = len(m.Tickets)
	return err
}

// KeptBytes retains the latest command without copying it. The bytes belong to the log, which reuses them.
type KeptBytes struct {
	*Raffle
	Latest []byte
}

// Apply implements statemachine.StateMachine.
func (m *KeptBytes) Apply(e statemachine.Entry) []byte {
	m.Latest = e.Command
	return m.Raffle.Apply(e)
}

// Snapshot implements statemachine.StateMachine.
func (m *KeptBytes) Snapshot() (statemachine.Snapshot, error) {
	state, err := json.Marshal(m)
	return statemachine.Encoded(state), err
}

// Restore implements statemachine.StateMachine.
func (m *KeptBytes) Restore(snapshot io.Reader) error {
	restored := &KeptBytes{Raffle: New()}
	if err := json.NewDecoder(snapshot).Decode(restored); err != nil {
		return err
	}
	*m = *restored
	return nil
}

// WritingQuery changes the state in Query: looking up an unknown name adds that name to the raffle. Only the server
// that received the query makes the change.
type WritingQuery struct{ *Raffle }

// Query implements statemachine.StateMachine.
func (m WritingQuery) Query(name []byte) ([]byte, error) {
	if _, ok := m.Tickets[string(name)]; !ok {
		return m.join(string(name)), nil
	}
	return m.Raffle.Query(name)
}
