package views

import (
	"fmt"
	"math/rand/v2"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock"
	"github.com/oarlock/oarlock/internal/apply"
	"github.com/oarlock/oarlock/internal/testcluster"
	"github.com/oarlock/oarlock/statemachine"
)

// A release adds the fields Later. Until it is active, queries read a copy of the state that hides them.
type (
	firstMeter struct {
		Rows  oarlock.Table[int, int]
		Inner struct{ Count int }
	}
	secondMeter struct {
		Rows  oarlock.Table[int, int]
		Inner struct{ Count, Later int }
		Later int
	}
)

func TestEachViewHasItsOwnMomentBeforeAndAfterAnActivation(t *testing.T) {
	r := rand.New(rand.NewPCG(testcluster.Seed(t), 0))
	model := oarlock.NewModel(&secondMeter{}, func(s *secondMeter, _ oarlock.Entry, later int) (int, error) {
		s.Inner.Count++
		s.Rows.Put(s.Inner.Count, later)
		s.Inner.Later, s.Later = later, later
		return 0, nil
	})
	model.Query = func(s *secondMeter, _ []byte) ([]byte, error) {
		return fmt.Append(nil, s.Rows.Len(), s.Inner.Count, s.Inner.Later, s.Later), nil
	}
	previous := oarlock.NewModel(&firstMeter{}, func(*firstMeter, oarlock.Entry, int) (int, error) { return 0, nil })
	first := previous.New().(statemachine.Typed).Schema()
	for _, level := range []uint64{2, 3} {
		machine := model.New()
		schemas := machine.(statemachine.Typed)
		require.NoError(t, schemas.SetSchema(statemachine.Schema{Items: first, Level: level}))
		var views [3]apply.MachineView
		var wants [len(views)]string
		for count := 1; count <= 100; count++ {
			const activatedAt = 70
			if count == activatedAt {
				require.NoError(t, schemas.ChangeSchema(schemas.Schema()))
			}
			later, i := r.IntN(3), count%len(views)
			machine.Apply(oarlock.Entry{Command: model.Encode(later), Level: level})
			if count < activatedAt {
				later = 0
			}
			if views[i] != nil {
				views[i].Close()
			}
			views[i], wants[i] = apply.ViewerOf(machine).View(), fmt.Sprint(count, count, later, later)
			for _, k := range r.Perm(len(views)) {
				if views[k] != nil {
					got, err := views[k].Query(nil)
					require.NoError(t, err)
					require.Equal(t, wants[k], string(got), "a view shows another moment")
				}
			}
		}
		for _, view := range views {
			view.Close()
		}
	}
}
