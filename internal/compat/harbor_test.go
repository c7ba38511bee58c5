package compat

import (
	"errors"
	"fmt"
	"math/big"
	"net/netip"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock"
	"github.com/oarlock/oarlock/statemachine"
)

// This file is the application that wrote testdata/*/harbor*. It must compile against 0.8.0, and behave as it did then.
// Its tables have every kind of key, and rows from two of its releases.

type (
	// harbor is the second release's state. It drops a table and a field of the ships, and adds one of each.
	harbor struct {
		_      struct{} `oarlock:"dropped=Visitors"`
		Ships  oarlock.Table[string, ship]
		Berths oarlock.Table[berth, struct{}]
		Fees   oarlock.Table[int64, big.Int]
		Tides  oarlock.Timers
		Calls  int
	}
	ship struct {
		_ struct{} `oarlock:"dropped=Flag"`
		Hull
		Pilot string
	}
	// Hull holds the fields of a ship that both releases have.
	Hull struct {
		Draft   float64
		Arrived time.Time
		Radio   netip.Addr
		Cargo   []crate
		Crew    map[string]int8
	}
	crate struct {
		Seal   []byte
		Weight uint32
	}
	berth struct {
		Quay  int16
		Since time.Time
		Tag   [2]byte
		Place uint8
		Ship  string
	}
)

// arrival returns the name, the row and the berth of a numbered ship. Names recur, and the ship 0 has only blank fields.
func arrival(n int) (string, Hull, berth) {
	name := fmt.Sprint("ship\x00", n%17)
	since := time.Unix(int64(n-9)<<28, int64(n)).UTC()
	place := berth{Quay: int16(n%5 - 2), Since: since, Tag: [2]byte{0, byte(n)}, Place: uint8(n), Ship: name}
	if n == 0 {
		return name, Hull{}, place
	}
	return name, Hull{
		Draft: float64(n) / 4, Arrived: since, Radio: netip.AddrFrom4([4]byte{10, 0, 0, byte(n)}),
		Cargo: []crate{{Seal: []byte{0, 255}, Weight: uint32(n) << 16}, {}}, Crew: map[string]int8{"deck": int8(-n), "galley": 0},
	}, place
}

// dock is the second version of the only command. Some numbers are refused after their writes, which stay.
func (h *harbor) dock(e oarlock.Entry, n int) (string, error) {
	name, hull, place := arrival(n)
	before, existed := h.Ships.Get(name)
	h.Calls++
	h.Ships.Put(name, ship{Hull: hull, Pilot: before.Pilot + "p"})
	h.Berths.Put(place, struct{}{})
	h.Fees.Put(int64(15-n), *new(big.Int).Lsh(big.NewInt(1), uint(4*n)))
	h.Tides.Set(e, name, 1000*time.Hour)
	switch n % 7 {
	case 1:
		for key := range h.Berths.From(berth{Quay: place.Quay}) {
			h.Berths.Delete(key)
			h.Ships.Delete(key.Ship)
			break
		}
	case 2:
		h.Fees.Clear()
	case 3:
		return "", errors.New("the harbor is closed")
	case 4:
		h.Ships.Put(strings.Repeat("a name that is too long", 4000), ship{})
	}
	return fmt.Sprint(before, existed, h.Ships.Len(), h.Berths.Len(), h.Fees.Len()), nil
}

func (h *harbor) show([]byte) ([]byte, error) {
	text := fmt.Appendln(nil, h.Calls)
	for name, row := range h.Ships.All() {
		_, isSet := h.Tides.Due(name)
		text = fmt.Appendf(text, "%q %v %v\n", name, row, isSet)
	}
	for key := range h.Berths.All() {
		text = fmt.Appendf(text, "%d %v %x %d %q\n", key.Quay, key.Since, key.Tag, key.Place, key.Ship)
	}
	for key, fee := range h.Fees.All() {
		text = fmt.Appendln(text, key, &fee)
	}
	return text, nil
}

func newHarborModel() *oarlock.Model[*harbor, int, string] {
	retired := func(*harbor, oarlock.Entry, int) (string, error) { return "", errors.New("version 1 is retired") }
	m := oarlock.NewModel(&harbor{}, retired).Named("harbor").Version(2, nil, (*harbor).dock)
	m.OnTimer("Tides", func(*harbor, oarlock.Entry, string) {})
	m.Query = (*harbor).show
	return m
}

// A harborRecording holds what the release did with one store.
type harborRecording struct {
	Sessions []sessionCall // the second release's commands in the store, with their results after a restart
	Schema   []string
	Hash     uint64   // the state hash after a restart
	Stored   []string // the state in the store and in its backup
	Results  []string // the results of further commands
	Final    []string // the state after those, and after a restart from their snapshot
}

type settings = map[string]string

// tablesIn returns the settings of a server whose tables have the given storage.
func tablesIn(storage string) settings {
	return settings{"tables.storage": storage, "log.segment_bytes": "1 MiB", "limits.session_expiry": "1000h"}
}

// startHarbor starts the only server of a list.
func startHarbor(t *testing.T, dir string, with settings, machine oarlock.StateMachine) bankServer {
	return startBank(t, dir, machine, func(o oarlock.Options) (*oarlock.Node, error) {
		o.Cluster, o.Address, o.Settings = "harbor", "", with
		return oarlock.Run(t.Context(), o, oarlock.Member{ID: 1, Address: "localhost:1"})
	})
}

func linesOfState(s bankServer) []string { return strings.Split(s.state(), "\n") }

// continueHarbor restarts a store, retries its calls, and executes further commands.
func continueHarbor(t *testing.T, dir string, with settings, calls []sessionCall) (r harborRecording) {
	machine := newHarborModel().New()
	s := startHarbor(t, dir, with, machine)
	for _, c := range calls {
		r.Sessions = append(r.Sessions, s.execute(c))
	}
	r.Stored = linesOfState(s)
	require.NoError(t, s.Close())
	r.Schema, r.Hash = itemsBelowLevel3(machine), machine.(statemachine.Hasher).StateHash()
	r.Results, r.Final = dockMoreShips(t, dir, with)
	return r
}

// dockMoreShips returns the results of further commands, and the state after a restart.
func dockMoreShips(t *testing.T, dir string, with settings) (results, final []string) {
	model := newHarborModel()
	s := startHarbor(t, dir, with, model.New())
	for n := 30; n < 40; n++ {
		result, err := s.Propose(s.ctx, model.Encode(n))
		require.NoError(t, err)
		results = append(results, fmt.Sprintf("%q", result))
	}
	require.NoError(t, s.Close())
	s = startHarbor(t, dir, with, model.New())
	final = linesOfState(s)
	require.NoError(t, s.Close())
	return results, final
}
