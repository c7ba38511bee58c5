package oarlock

import (
	"cmp"
	"slices"
	"time"

	"github.com/oarlock/oarlock/internal/typed"
	"github.com/oarlock/oarlock/internal/wire"
)

// Reading the clock twice would cost more than all other counting, so of the quick calls only one in quickStride is timed.
// The stride is a prime, so that it does not follow a caller's pattern.
const (
	quickStride  = 31
	quickCallMax = 10 * time.Microsecond
)

// clockOrigin lets time.Since read only the monotonic clock.
var clockOrigin = time.Now()

// commandUsage counts the calls of one command on one replica.
type commandUsage struct {
	executed, refused uint64
	took              time.Duration
	untimed           int // the calls to let pass before the next sample
	skipped           int // how many have passed before that sample, which it stands for too
}

// begin returns the time for end.
func (u *commandUsage) begin() time.Duration {
	if u.untimed > 0 {
		return 0
	}
	return time.Since(clockOrigin)
}

func (u *commandUsage) end(began time.Duration, answer []byte) {
	if typed.IsRefusal(answer) {
		u.refused++
	} else {
		u.executed++
	}
	if u.untimed > 0 {
		u.untimed--
		return
	}
	u.addSample(time.Since(clockOrigin) - began)
}

// addSample weights a sample by a number that was chosen before it was taken, so that slow calls are not overrated.
func (u *commandUsage) addSample(took time.Duration) {
	u.took += took * time.Duration(1+u.skipped)
	u.skipped = 0
	if took < quickCallMax {
		u.skipped = quickStride - 1
	}
	u.untimed = u.skipped
}

// unnamedLabel stands for the command of NewModel. No other command can have this name.
const unnamedLabel = "(unnamed)"

// Reports implements apply.Reporter.
func (m *modelMachine) Reports() bool { return true }

// Rows implements apply.Reporter.
func (m *modelMachine) Rows(r wire.RowsRequest) (wire.ClientRows, error) {
	if r.Follows {
		return m.state.FollowRows(r)
	}
	return m.state.StoredRows(r), nil
}

// Usage implements apply.Reporter.
func (m *modelMachine) Usage() (wire.Usage, error) {
	usage := wire.Usage{Tables: m.state.TableSizes()}
	for call, name := range m.model.codec.CommandNames() {
		if u := &m.usage[call]; call != typed.Unnamed || !m.model.onlyNamed {
			usage.Commands = append(usage.Commands,
				wire.CommandUsage{Name: cmp.Or(name, unnamedLabel), Executed: u.executed, Refused: u.refused, Nanos: uint64(u.took)})
		}
	}
	slices.SortFunc(usage.Commands, func(a, b wire.CommandUsage) int { return cmp.Compare(a.Name, b.Name) })
	return usage, nil
}
