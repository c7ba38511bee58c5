package replica

import (
	"reflect"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock/internal/wire"
)

// periodicPart is an example of a part that runs a job every millisecond.
type periodicPart struct {
	basePart
	dueAt    time.Duration
	finished uint64
	stops    int
}

func (p *periodicPart) turn(now time.Duration) {
	if now >= p.dueAt {
		p.dueAt = now + time.Millisecond
		p.r.addJob(&funcJob{
			what: "do nothing", lane: LaneFill,
			run:  func() error { return nil },
			then: func(time.Duration, *funcJob) { p.finished++ },
		})
	}
}

func (p *periodicPart) deadline() time.Duration { return p.dueAt }

func (p *periodicPart) addStatus(st *GroupStatus) { st.Lost = p.finished }

func (p *periodicPart) stop(error) { p.stops++ }

func TestNewPartNeedsOnlyItsPlaceInTheList(t *testing.T) {
	r, p := newFollower(t), new(periodicPart)
	p.attach(r)
	r.parts = append(r.parts, p)

	w := r.Turn(time.Hour, &Inputs{})
	require.Equal(t, time.Hour+time.Millisecond, w.Deadline)
	j := w.Jobs[len(w.Jobs)-1]
	require.True(t, j.Step())
	r.Turn(time.Hour, &Inputs{Finished: []Job{j}})
	require.EqualValues(t, 1, r.Status().Lost)
	for range 2 {
		r.Turn(time.Hour, &Inputs{stopErr: wire.ErrClosed})
	}
	require.Equal(t, 1, p.stops)
}

func TestEveryNamedPartIsListedOnce(t *testing.T) {
	listed := make(map[reflect.Type]int)
	for _, p := range newTestReplica(t).parts {
		listed[reflect.TypeOf(p).Elem()]++
	}
	for field := range reflect.TypeFor[namedParts]().Fields() {
		require.Equal(t, 1, listed[field.Type], field.Name)
	}
}

func TestTurnWithoutWorkAllocatesNothing(t *testing.T) {
	r, in := newFollower(t), new(Inputs)
	require.Zero(t, testing.AllocsPerRun(10, func() { r.Turn(time.Hour, in) }))
}
