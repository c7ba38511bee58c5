package server_test

import (
	"errors"
	"io"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock/server"
	"github.com/oarlock/oarlock/statemachine"
)

// unpreparedLedger is a ledger that does not expect a snapshot of its empty state.
type unpreparedLedger struct {
	ledger
	lock     chan struct{} // a mutex on which virtual time can advance
	fail     func(lock chan struct{}) error
	inWriter bool // it fails in WriteTo instead of Snapshot
	delay    time.Duration
}

func (m *unpreparedLedger) Apply(e statemachine.Entry) []byte {
	m.lock <- struct{}{}
	defer func() { <-m.lock }()
	time.Sleep(m.delay)
	return m.ledger.Apply(e)
}

func (m *unpreparedLedger) Snapshot() (statemachine.Snapshot, error) {
	switch {
	case len(m.commands()) > 0:
		return m.ledger.Snapshot()
	case m.inWriter:
		return unpreparedSnapshot{m}, nil
	}
	return nil, m.fail(m.lock)
}

type unpreparedSnapshot struct{ m *unpreparedLedger }

func (s unpreparedSnapshot) WriteTo(io.Writer) (int64, error) { return 0, s.m.fail(s.m.lock) }
func (unpreparedSnapshot) Close() error                       { return nil }

func TestFailedSnapshotOfTheEmptyStateIsReportedAndStopsNothing(t *testing.T) {
	const cause = "there is no newest item"
	for name, fail := range map[string]func(lock chan struct{}) error{
		"error":            func(chan struct{}) error { return errors.New(cause) },
		"panic":            func(chan struct{}) error { panic(cause) },
		"panic under lock": func(lock chan struct{}) error { lock <- struct{}{}; panic(cause) },
	} {
		for place, inWriter := range map[string]bool{"Snapshot": false, "WriteTo": true} {
			t.Run(name+" in "+place, func(t *testing.T) {
				inBubble(t, func(t *testing.T) {
					var events *server.Subscription
					c := newCluster(t, 1, func(c *cluster) {
						c.options = func(o *server.Options) {
							events = server.NewSubscription(1000)
							o.Subscription = events
						}
						c.machine = func(*member) statemachine.StateMachine { // A slow first command waits for no lock.
							return &unpreparedLedger{lock: make(chan struct{}, 1), fail: fail, inWriter: inWriter, delay: time.Minute}
						}
					}).start()
					m := c.leader()
					time.Sleep(time.Second)
					proposed := make(chan error)
					go func() { _, err := m.server.Propose(t.Context(), group, []byte("a")); proposed <- err }()
					time.Sleep(30 * time.Second)
					logged, problems := 0, strings.Join(m.server.Status().Troubles, "\n")
					for len(events.Events()) > 0 {
						if e := <-events.Events(); e.Kind == server.EventProblem && strings.Contains(e.Err.Error(), cause) {
							logged++
						}
					}
					if name == "panic under lock" {
						require.Equal(t, 2, logged, "the panic and the wait")
						require.Regexp(t, cause+".*restart the server", problems)
						<-m.machine.(*unpreparedLedger).lock // The server cannot know that the wait will not end.
					} else {
						require.Equal(t, 1, logged)
						require.NotContains(t, problems, cause)
					}
					require.NoError(t, <-proposed)
					time.Sleep(2 * time.Second)
					require.Empty(t, m.server.Status().Troubles)
					if name == "panic under lock" {
						m.stop()
						m.start()
						_, err := c.leader().server.Propose(t.Context(), group, []byte("b"))
						require.NoError(t, err)
					}
				})
			})
		}
	}
}
