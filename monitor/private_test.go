package monitor_test

import (
	"errors"
	"fmt"
	"io"
	"net/http"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock/internal/bubble"
	"github.com/oarlock/oarlock/internal/panics"
	"github.com/oarlock/oarlock/monitor"
	"github.com/oarlock/oarlock/raft"
	"github.com/oarlock/oarlock/server"
	"github.com/oarlock/oarlock/server/servertest"
	"github.com/oarlock/oarlock/statemachine"
	"github.com/oarlock/oarlock/statemachine/kv"
	"github.com/oarlock/oarlock/transport/memnet"
)

const userData = "card-4111"

// quotingMachine panics with a value at its first command.
type quotingMachine struct {
	statemachine.StateMachine
	value any
}

func (m quotingMachine) Apply(statemachine.Entry) []byte { panic(m.value) }

func TestNoRouteShowsATextOfTheApplication(t *testing.T) {
	for _, value := range []any{userData, &statemachine.Broken{Err: errors.New("KeyError:\n" + userData)}} {
		bubble.Test(t, func(t *testing.T) {
			s := servertest.Start(t, servertest.Options{
				Servers: 1, FailuresExpected: true, Machine: func(raft.ServerID) statemachine.StateMachine { return kv.New() },
			}).Server(1)
			h := monitor.Handler(s, monitor.Options{})
			requireHidden := func(shown string) {
				time.Sleep(10 * time.Second) // in virtual time
				require.Contains(t, fmt.Sprint(s.Status()), userData)
				for _, route := range []string{"/status", "/status?brief", "/events", "/verdict", "/metrics", "/readyz", "/livez"} {
					_, body := sendRequest(h, http.MethodGet, route)
					require.NotContains(t, body, userData, route)
				}
				_, body := sendRequest(h, http.MethodGet, "/status")
				require.Contains(t, body, shown)
			}
			s.SetProblem("test", fmt.Errorf("no snapshot: %w; retrying", panics.Private(errors.New(userData))))
			requireHidden("or the log shows; retrying")
			s.SetProblem("test", errors.New("server 9 reports: panic: "+userData))
			requireHidden("server 9 reports")
			s.SetProblem("test", nil)

			self := raft.Member{ID: 1, Address: memnet.Address(1)}
			require.NoError(t, s.OpenGroup(server.GroupOptions{ID: 2, StateMachine: quotingMachine{kv.New(), value}, Founders: []raft.Member{self}}))
			time.Sleep(10 * time.Second)
			_, err := s.Propose(t.Context(), 2, []byte("command"))
			require.ErrorContains(t, err, userData)
			requireHidden("stopped: ")
		})
	}
}

// unsavedMachine quotes its data in the error of Snapshot, or else in that of WriteTo.
type unsavedMachine struct {
	statemachine.StateMachine
	failsEarly bool
	fails      *atomic.Bool
}

func (m unsavedMachine) Snapshot() (statemachine.Snapshot, error) {
	switch {
	case !m.fails.Load():
		return m.StateMachine.Snapshot()
	case m.failsEarly:
		return nil, errors.New("cannot capture " + userData)
	}
	return unsavedState{}, nil
}

type unsavedState struct{}

func (unsavedState) WriteTo(io.Writer) (int64, error) {
	return 0, errors.New("cannot encode " + userData)
}

func (unsavedState) Close() error { return nil }

func TestNoRouteShowsTheErrorOfASnapshot(t *testing.T) {
	for _, failsEarly := range []bool{true, false} {
		bubble.Test(t, func(t *testing.T) {
			machine := unsavedMachine{kv.New(), failsEarly, new(atomic.Bool)}
			c := servertest.Start(t, servertest.Options{
				Servers: 1, FailuresExpected: true, Machine: func(raft.ServerID) statemachine.StateMachine { return machine },
			})
			h := monitor.Handler(c.Server(1), monitor.Options{})
			_, err := c.Client().Propose(t.Context(), kv.Put([]byte("key"), []byte("value")))
			require.NoError(t, err)
			machine.fails.Store(true)
			err = c.Server(1).TakeSnapshot(t.Context(), raft.DefaultGroup)
			require.ErrorContains(t, err, userData)
			time.Sleep(10 * time.Second) // in virtual time
			for _, route := range []string{"/status", "/events", "/verdict", "/metrics", "/readyz", "/livez"} {
				_, body := sendRequest(h, http.MethodGet, route)
				require.NotContains(t, body, userData, route)
			}
			_, events := sendRequest(h, http.MethodGet, "/events")
			require.Contains(t, events, "the application has a message")
		})
	}
}

// unsavedRelease adds an item to the schema, which no trial can activate.
type unsavedRelease struct {
	unsavedMachine
	items []string
}

func (m unsavedRelease) Schema() []string                  { return m.items }
func (unsavedRelease) SetSchema(statemachine.Schema) error { return nil }
func (unsavedRelease) Inspect() statemachine.Inspection    { return statemachine.Inspection{} }
func (unsavedRelease) ChangeSchema([]string) error         { return nil }

// A follower does not know the leader's private texts, so the leader must not send them.
func TestNoPageShowsTheErrorThatBlocksARelease(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		items, fails := []string{"state struct"}, new(atomic.Bool)
		c := servertest.Start(t, servertest.Options{FailuresExpected: true, Machine: func(raft.ServerID) statemachine.StateMachine {
			return unsavedRelease{unsavedMachine{kv.New(), false, fails}, items}
		}})
		time.Sleep(calmTime)
		items = []string{"state struct", "state.New int"}
		fails.Store(true)
		for _, id := range c.IDs() {
			require.NoError(t, c.Crash(id))
			require.NoError(t, c.Start(id))
			time.Sleep(calmTime)
		}
		leader, err := c.Leader(t.Context())
		require.NoError(t, err)
		g, _ := c.Server(leader).GroupStatus(raft.DefaultGroup)
		require.Contains(t, fmt.Sprint(g.Upgrade.Blockers), userData)
		for _, h := range handlers(c) {
			_, body := sendRequest(h, http.MethodGet, "/verdict")
			require.Contains(t, body, fmt.Sprintf("waits for server %d: ", leader))
			require.NotContains(t, body, userData)
		}
	})
}
