package sim_test

import (
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"math/rand/v2"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock/internal/slowtest"
	"github.com/oarlock/oarlock/sim"
	"github.com/oarlock/oarlock/statemachine"
	"github.com/oarlock/oarlock/statemachine/smtest"
)

// meter adds up the lengths of its commands. Version 2 counts in tenths, and has a command that version 1 rejects.
type meter struct {
	highest, active uint64
	total           uint64
	mistake         string
}

func (m *meter) Versions() (lowest, highest uint64) { return 1, m.highest }
func (m *meter) SetVersion(active uint64)           { m.active = active }
func (m *meter) StateHash() uint64                  { return m.total }

func (m *meter) Migrate(uint64, statemachine.Entry) error {
	if m.total *= 10; m.mistake == "random migration" && m.total > 0 {
		m.total += rand.Uint64N(1 << 32)
	}
	return nil
}

func (m *meter) Admit(command []byte) error {
	if len(command) > 3 && m.active < 2 {
		return errors.New("long commands need version 2")
	}
	return nil
}

func (m *meter) Apply(e statemachine.Entry) []byte {
	unit := uint64(1)
	if m.active == 2 || m.mistake == "early unit" {
		unit = 10
	}
	m.total += unit * uint64(len(e.Command))
	return binary.BigEndian.AppendUint64(nil, m.total)
}

func (m *meter) Query([]byte) ([]byte, error) {
	return binary.BigEndian.AppendUint64(nil, m.total), nil
}

func (m *meter) Snapshot() (statemachine.Snapshot, error) {
	return statemachine.Encoded(binary.BigEndian.AppendUint64(nil, m.total)), nil
}

func (m *meter) Restore(r io.Reader) error { return binary.Read(r, binary.BigEndian, &m.total) }

// typedMeter is a meter whose schema has a number of items.
type typedMeter struct {
	meter
	items int
}

func (*typedMeter) SetSchema(statemachine.Schema) error { return nil }
func (*typedMeter) ChangeSchema([]string) error         { return nil }

func (m *typedMeter) Schema() (items []string) {
	for i := range m.items {
		items = append(items, fmt.Sprintf("state.Customers[].Field%d string", i))
	}
	return items
}

func TestClustersHaveRoomForALargeSchema(t *testing.T) {
	slowtest.Mark(t)
	for _, items := range []int{20, 200} {
		report, err := sim.CheckClusters(func() statemachine.StateMachine { return &typedMeter{meter{highest: 2}, items} }, smtest.Options{
			Examples: [][]byte{[]byte("a"), []byte("abc")},
			Previous: func() statemachine.StateMachine { return &typedMeter{meter{highest: 1}, items / 2} },
		}, sim.Clusters{Runs: 2, ShrinkRuns: -1})
		require.NoError(t, err)
		require.NoError(t, report.Err(), "%d items", items)
	}
}

func TestClustersGoThroughARollingUpgrade(t *testing.T) {
	slowtest.Mark(t)
	for mistake, want := range map[string]string{
		"":                 "",
		"early unit":       "the same results of the same commands",
		"random migration": "the same",
	} {
		report, err := sim.CheckClusters(func() statemachine.StateMachine { return &meter{highest: 2, mistake: mistake} }, smtest.Options{
			Examples: [][]byte{[]byte("a"), []byte("abc"), []byte("abcde")},
			Previous: func() statemachine.StateMachine { return &meter{highest: 1} },
		}, sim.Clusters{Runs: 5, ShrinkRuns: -1})
		require.NoError(t, err)
		if want == "" {
			require.NoError(t, report.Err())
			continue
		}
		require.ErrorContains(t, report.Err(), want, mistake)
		require.NotContains(t, report.Err().Error(), sim.LibraryRule, mistake)
	}
}
