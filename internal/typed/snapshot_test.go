package typed

import (
	"errors"
	"io"
	"reflect"
	"testing"

	"github.com/stretchr/testify/require"
)

// grade cannot encode 0, and cannot decode 2.
type grade int

func (g grade) MarshalText() ([]byte, error) {
	if g == 0 {
		return nil, errors.New("no grade")
	}
	return []byte{byte(g)}, nil
}

func (g *grade) UnmarshalText(text []byte) error {
	if *g = grade(text[0]); *g == 2 {
		return errors.New("no grade")
	}
	return nil
}

func TestSnapshotFailsIfItCannotBeRestored(t *testing.T) {
	type pupil struct{ Grades []grade }
	s := newState(t, reflect.ValueOf(map[int]pupil{}), stringType)
	for g := range grade(4) {
		s.Modify().(map[int]pupil)[1] = pupil{[]grade{g}}
		s.Hash()
		snapshot, err := s.Capture()
		clear(s.Modify().(map[int]pupil))
		if err == nil {
			_, err = snapshot.WriteTo(io.Discard)
		}
		require.Empty(t, s.Read())
		if g%2 == 0 {
			require.ErrorContains(t, err, "state[].Grades: no grade")
			require.Equal(t, []string{"snapshots fail: " + err.Error()}, s.Inspect().Problems)
		} else {
			require.NoError(t, err)
			require.Empty(t, s.Inspect().Problems)
		}
	}
}

func TestRefusalNeedsNoEncodableResult(t *testing.T) {
	s := newState(t, reflect.ValueOf(map[int]int{}), reflect.TypeFor[[1]grade]())
	encoded, err := s.EncodeAnswer(Unnamed, Refusal{Reason: "no"}, new([1]grade))
	require.NoError(t, err)
	require.Equal(t, "\x92\xa2no\xc0", string(encoded))
}

func TestReadHidesInactiveTimersAndFieldsOfRecursiveTypes(t *testing.T) {
	type (
		counted struct {
			Below []counted
			Count int
		}
		forest struct {
			Trees   []counted
			Felling Timers
		}
	)
	old := newState(t, reflect.ValueOf(&struct{ Trees []branch }{}), stringType)
	s := newState(t, reflect.ValueOf(&forest{}), stringType, old.items...)
	require.Empty(t, s.Read().(*forest).Trees)
	live := s.Modify().(*forest)
	live.Trees = []counted{{[]counted{{nil, 2}}, 1}}
	live.Felling.Set("oak", 5)

	view := s.Read().(*forest)
	require.Same(t, view, s.Read())
	require.Equal(t, []counted{{Below: []counted{{}}}}, view.Trees)
	require.False(t, view.Felling.has(timer{due: 5, key: "oak"}))
	require.True(t, live.Felling.has(timer{due: 5, key: "oak"}))
	require.Equal(t, 2, live.Trees[0].Below[0].Count)
}
