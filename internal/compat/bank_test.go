package compat

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock"
	"github.com/oarlock/oarlock/server"
	"github.com/oarlock/oarlock/statemachine"
)

// This file is the application that wrote testdata/*/bank*. It must compile against 0.3.0, and behave as it did
// then. Its Model has every fault that 0.3.0 accepted in silence.

type (
	// Books holds the fields of both releases.
	Books struct {
		Limit, Balance int
		Calls          []string
	}
	// bank is the second release's state. It drops a field, and adds Index and Urgency.
	bank struct {
		_ struct{} `oarlock:"dropped=Bonus"`
		Books
		Deposits []deposit
	}
	deposit struct {
		Amount  int
		Index   uint64
		Urgency urgency
	}
	// payment inherits methods that omit Cents.
	payment struct {
		net.IP
		Cents int
	}
	secret  string // hides its value
	grade   int    // has no decoding method
	urgency int    // cannot parse its zero value
)

func (secret) MarshalText() ([]byte, error)    { return []byte("***"), nil }
func (g grade) MarshalText() ([]byte, error)   { return fmt.Append(nil, "grade ", int(g)), nil }
func (u urgency) MarshalText() ([]byte, error) { return fmt.Append(nil, int(u)), nil }

func (u *urgency) UnmarshalText(text []byte) error {
	*u = 1
	if string(text) != "1" {
		return errors.New("no such urgency")
	}
	return nil
}

func (b *Books) books() *Books { return b }

func (b *Books) add(amount int) (grade, error) {
	if amount > b.Limit {
		return 0, errors.New("above the limit")
	}
	b.Balance += amount
	return grade(b.Balance), nil
}

// newEcho declares a command that records its argument, and returns a fixed result.
func newEcho[S interface{ books() *Books }, C, R, T any](m *oarlock.Model[S, C, R], name string, result T) *oarlock.Command[S, T, T] {
	return oarlock.NewCommand(m, name, func(s S, _ oarlock.Entry, argument T) (T, error) {
		s.books().Calls = append(s.books().Calls, fmt.Sprintf("%#v", argument))
		return result, nil
	})
}

// newBank returns the second release. It also lowers the initial limit, and retires the command "greet".
func newBank() oarlock.StateMachine {
	m := oarlock.NewModel(&bank{Books: Books{Limit: 100}}, func(b *bank, e oarlock.Entry, amount int) (grade, error) {
		b.Deposits = append(b.Deposits, deposit{Amount: amount, Index: e.Index})
		for i := range b.Deposits {
			b.Deposits[i].Urgency = 1
		}
		return b.add(amount)
	}).Version(2, nil, nil)
	newEcho(m, "pay", payment{net.IPv6loopback, 5})
	newEcho(m, "login", secret("abc"))
	newEcho(m, "greet", "hello").Version(2, func(*bank, oarlock.Entry, string) (string, error) { return "", errors.New("retired") })
	m.Query = func(b *bank, _ []byte) ([]byte, error) { return fmt.Append(nil, b.Books, b.Deposits), nil }
	return m.New()
}

// A bankRecording holds what the release did with a store whose upgrade to newBank is held.
type bankRecording struct {
	Schema     []string
	Sessions   []sessionCall // every command in the store, with its result after a restart
	Hash       uint64        // the state hash after a restart
	Released   string        // the state after the hold has ended
	Results    []string      // the results of executing the same commands again after that
	RolledBack string        // the state after a rollback to the backup
}

type bankServer struct {
	*oarlock.Node
	t   *testing.T
	ctx context.Context
}

func startBank(t *testing.T, dir string, machine oarlock.StateMachine, start starter) bankServer {
	ctx, cancel := context.WithTimeout(t.Context(), 3*time.Minute)
	t.Cleanup(cancel)
	listener, err := net.Listen("tcp", "127.0.0.1:0")
	require.NoError(t, err)
	t.Cleanup(func() { require.NoError(t, listener.Close()) })
	node, err := start(oarlock.Options{
		ID: 1, Dir: filepath.Join(dir, "data"), Address: "localhost:1", Listener: listener, Logger: slog.New(slog.DiscardHandler), Machine: machine,
		Dial: func(ctx context.Context, _ string) (net.Conn, error) {
			return new(net.Dialer).DialContext(ctx, "tcp", listener.Addr().String())
		},
	})
	require.NoError(t, err)
	t.Cleanup(func() { require.NoError(t, node.Close()) })
	require.NoError(t, node.WaitReady(ctx))
	return bankServer{node, t, ctx}
}

// execute executes a call, or retries it if it has been executed before.
func (s bankServer) execute(c sessionCall) sessionCall {
	var err error
	c.Result, c.Index, err = s.Server().ProposeIndexed(s.ctx,
		server.Proposal{Group: c.Group, Session: c.Session, Sequence: c.Sequence, Floor: 1, Command: c.Command})
	require.NoError(s.t, err)
	return c
}

func (s bankServer) state() string {
	state, err := s.Query(s.ctx, nil)
	require.NoError(s.t, err)
	return string(state)
}

// rollBack rolls the group back to the backup beside the store, and returns the state.
func (s bankServer) rollBack(dir string) string {
	options := oarlock.RollbackOptions{Scratch: s.t.TempDir(), AcceptLoss: true} // The program has dropped a field of that backup.
	require.NoError(s.t, s.Rollback(s.ctx, filepath.Join(dir, "history.backup"), options))
	return s.state()
}

// itemsBelowLevel3 returns a machine's schema without the items that have no effect in the groups of earlier releases.
func itemsBelowLevel3(machine statemachine.StateMachine) []string {
	return slices.DeleteFunc(machine.(statemachine.Typed).Schema(), func(item string) bool {
		return strings.HasPrefix(item, "oarlock:strict") || item == "state.oarlock:atomic from level 3"
	})
}

// continueBank restarts a store, retries its calls, ends the hold, and executes the commands again.
func continueBank(t *testing.T, dir string, start starter, calls []sessionCall) (s bankServer, r bankRecording) {
	machine := newBank()
	s = startBank(t, dir, machine, start)
	for _, c := range calls {
		r.Sessions = append(r.Sessions, s.execute(c))
	}
	require.NoError(t, s.Close())
	r.Schema, r.Hash = itemsBelowLevel3(machine), machine.(statemachine.Hasher).StateHash()

	s = startBank(t, dir, newBank(), start)
	_, err := s.Upgrade(s.ctx, oarlock.UpgradeRelease)
	require.NoError(t, err)
	require.Eventually(t, func() bool { return s.Status().Version == 2 }, time.Minute, 10*time.Millisecond)
	r.Released = s.state()
	for _, c := range calls {
		result, err := s.Propose(s.ctx, c.Command)
		require.NoError(t, err)
		r.Results = append(r.Results, fmt.Sprintf("%q", result))
	}
	return s, r
}
