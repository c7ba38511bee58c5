package typed

import (
	"bytes"
	"math/rand/v2"
	"reflect"
	"strings"
	"testing"
	"time"
	_ "time/tzdata" // The machine may have no zones.

	"github.com/stretchr/testify/require"
)

func newDiaryAtLevel3(t *testing.T) *State {
	s := newState(t, reflect.ValueOf(&diary{}), timeType)
	s.FollowLevel(level3)
	return s
}

func TestSnapshotOfLevel3KeepsWhatAZoneDoesToATime(t *testing.T) {
	locations := []*time.Location{time.UTC, time.Local, time.FixedZone("CET", 3600), time.FixedZone(strings.Repeat("x", 300), -1)}
	for _, name := range []string{"Europe/Berlin", "Europe/London", "Australia/Lord_Howe", "CET", "Etc/GMT+5"} {
		location, err := time.LoadLocation(name)
		require.NoError(t, err)
		locations = append(locations, location)
	}
	r := rand.New(rand.NewPCG(2, 0))
	original, restored, inUTC := newDiaryAtLevel3(t), newDiaryAtLevel3(t), newDiaryAtLevel3(t)
	for range 300 {
		var times, instants []time.Time
		for range 4 {
			at := []time.Time{randomTime(r), time.Unix(r.Int64N(1<<31), 0)}[r.IntN(2)]
			if r.IntN(4) > 0 {
				at = at.In(locations[r.IntN(len(locations))])
			}
			times, instants = append(times, at), append(instants, at.UTC())
		}
		original.Modify().(*diary).Later, inUTC.Modify().(*diary).Later = times, instants
		require.Equal(t, inUTC.Hash(), original.Hash())
		transfer(t, original, restored)
		transfer(t, restored, restored)
		for i, got := range restored.Read().(*diary).Later {
			want := times[i].Round(0)
			require.Equal(t, want.String(), got.String())
			require.Equal(t, want.AddDate(0, 6, 0).String(), got.AddDate(0, 6, 0).String())
			if want.Location() != time.Local {
				require.Equal(t, want.Location().String(), got.Location().String())
			}
		}
	}
}

func TestZonedTimeKeepsItsFormatAndItsOffsetOnAnyMachine(t *testing.T) {
	const instant = "\x00\x00\x00\x06" + "\x00\x00\x00\x00\x00\x00\x00\x05"
	s := newState(t, reflect.ValueOf(&[]time.Time{}), timeType)
	s.FollowLevel(level3)
	*s.Modify().(*[]time.Time) = []time.Time{time.Unix(5, 6).In(time.FixedZone("X", 3600)), time.Unix(5, 0).UTC()}
	snapshot, err := s.Snapshot()
	require.NoError(t, err)
	require.Equal(t, "\x92\xc7\x12\x02"+instant+"\xcd\x0e\x10\xa1X\xa0"+"\xd6\xff\x00\x00\x00\x05", string(snapshot))

	s.FollowLevel(level2) // A feed's reader has this level.
	for _, location := range []string{"", "Mars/Olympus", "Asia/Tokyo", "Local", "../x"} {
		encoded := appendZonedTime(nil, time.Unix(5, 6), zone{3600, "X", location})
		require.NoError(t, s.Restore(append([]byte{0x91}, encoded...)))
		require.Equal(t, "1970-01-01 01:00:05.000000006 +0100 X", (*s.Read().(*[]time.Time))[0].String())
		require.ErrorIs(t, s.admit(Unnamed, encoded), errNoTimestamp)

		damaged := bytes.Clone(encoded[:len(encoded)-1])
		damaged[1]--
		require.ErrorIs(t, s.Restore(append([]byte{0x91}, damaged...)), errDamagedZone)
	}
}

func TestCheckAtLevel3ReportsOnlyLocalTimesAndZonedKeys(t *testing.T) {
	s := newDiaryAtLevel3(t)
	d := s.Modify().(*diary)
	d.At = zoned
	require.NoError(t, s.CheckTimes())
	d.Notes = map[time.Time]int{zoned: 1}
	require.ErrorIs(t, s.CheckTimes(), errNotUTC)
	d.At = zoned.Local()
	require.ErrorIs(t, s.CheckTimes(), errLocalTime)
}
