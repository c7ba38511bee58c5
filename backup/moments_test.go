package backup

import (
	"math/rand/v2"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock/raft"
)

func atSecond(seconds float64) time.Time {
	return time.UnixMilli(1_800_000_000_000 + int64(seconds*1000)).UTC()
}

// timedInfo describes a backup of the entries 40 to 43 that was taken at second 100.
func timedInfo(moments ...Moment) Info {
	info, _ := exampleContents(nil)
	info.Snapshot.Group, info.Taken, info.Moments = raft.DefaultGroup, atSecond(100), moments
	return info
}

// requireIndexes checks the index for each time. 0 stands for a refusal, whose nearest times must work.
func requireIndexes(t *testing.T, info Info, want map[float64]raft.Index) {
	t.Helper()
	for seconds, index := range want {
		got, err := info.IndexAt(atSecond(seconds))
		require.Equal(t, index, got, "at second %v: %v", seconds, err)
		if index != 0 {
			continue
		}
		var refused *TimeError
		require.ErrorAs(t, err, &refused)
		for _, near := range []time.Time{refused.Before, refused.After} {
			if !near.IsZero() {
				_, err := info.IndexAt(near)
				require.NoError(t, err)
				require.ErrorContains(t, refused, formatTime(near))
			}
		}
	}
}

func TestTimeWithoutAMomentIsRefusedWithTheNearestTimes(t *testing.T) {
	_, err := timedInfo().IndexAt(atSecond(0))
	require.ErrorContains(t, err, "specify the last entry to restore instead, from 40 to 43")
	info := timedInfo(Moment{39, atSecond(-5), atSecond(1)}, Moment{41, atSecond(0), atSecond(10.5)},
		Moment{42, atSecond(10), atSecond(20)}, Moment{43, atSecond(60), atSecond(101)})
	requireIndexes(t, info, map[float64]raft.Index{-1: 0, 0: 41, 9.999: 41, 10: 42, 19.999: 42, 20: 0, 59: 0, 60: 43, 100: 43, 100.5: 0})
	_, err = info.IndexAt(atSecond(30))
	require.ErrorContains(t, err, "the nearest times that it can restore are 2027-01-15T08:00:19.999Z and 2027-01-15T08:01:00Z")
	require.Equal(t, []Period{{atSecond(0), atSecond(20).Add(-1)}, {atSecond(60), atSecond(100)}}, info.Periods())
}

func TestTimeThatTheClockShowedTwiceIsRefused(t *testing.T) {
	// Entry 41 was written at second 50. The clock was set back, and entry 42 was written at second 20.
	info := timedInfo(Moment{40, atSecond(0), atSecond(51)}, Moment{41, atSecond(50), atSecond(21)},
		Moment{42, atSecond(20), atSecond(71)}, Moment{43, atSecond(70), atSecond(101)})
	requireIndexes(t, info, map[float64]raft.Index{10: 40, 20.5: 40, 21: 0, 49: 0, 50: 42, 70: 43})
}

func TestTimesOfAnOldBackupResolveOnlyWhereTheyAreRight(t *testing.T) {
	// The server was down after its second record.
	info := timedInfo(Moment{Index: 40, Time: atSecond(0)}, Moment{Index: 41, Time: atSecond(10.002)},
		Moment{Index: 42, Time: atSecond(45)}, Moment{Index: 43, Time: atSecond(60)})
	requireIndexes(t, info, map[float64]raft.Index{0: 40, 10: 40, 10.1: 41, 20: 41, 21: 0, 45: 0, 60: 43, 100: 43, 101: 0})
	_, err := info.IndexAt(atSecond(25))
	require.ErrorContains(t, err, "oarlock 0.2.0 recorded only that entry 41 was committed before 2027-01-15T08:00:10.002Z")
	body, err := info.encode()
	require.NoError(t, err)
	again, err := decodeInfo(body)
	require.NoError(t, err)
	require.Equal(t, info, again)

	info.Snapshot.Group = 2 // its times are those of the default group
	requireIndexes(t, info, map[float64]raft.Index{10.1: 0, 60: 0, 100: 0})
}

func TestMomentsOfABusyMinuteAreSmallAndReadableByOldReleases(t *testing.T) {
	info := timedInfo()
	for k := range 60_000 {
		at := atSecond(0).Add(time.Duration(k) * time.Millisecond)
		info.Last = raft.Index(40 + 5*k)
		info.Moments = MergeMoments(info.Moments, Moment{info.Last, at.Add(50 * time.Millisecond), at.Add(951 * time.Millisecond)})
	}
	require.Len(t, info.Periods(), 1)
	require.Less(t, len(EncodeMoments(info.Moments)), 60*2*7)
	body, err := info.encode()
	require.NoError(t, err)
	again, err := decodeInfo(body)
	require.NoError(t, err)
	require.Equal(t, info, again)
}

func TestDecodeMomentsReturnsWhatWasEncodedAndSurvivesGarbage(t *testing.T) {
	all := []Moment{{1, atSecond(5), atSecond(5)}, {2, atSecond(3), atSecond(2.999)}, {Index: 1 << 51, Time: atSecond(1e6)}}
	got, err := DecodeMoments(EncodeMoments(all))
	require.NoError(t, err)
	require.Equal(t, all, got)
	random := rand.NewChaCha8([32]byte{})
	for size := range 2000 {
		garbage := make([]byte, size%40)
		_, _ = random.Read(garbage)
		if _, err := DecodeMoments(garbage); err != nil {
			require.ErrorIs(t, err, ErrDamaged)
		}
	}
}

func TestWrongClockCostsOnlyItsOwnMoments(t *testing.T) {
	for _, wrong := range []float64{-3e8, -30000, -30, 30, 30000, 3e8} {
		// Entry 40+n is written at second n. The clock is wrong from second 50 to 52.
		shown := func(n float64) float64 {
			if 50 <= n && n <= 52 {
				return n + wrong
			}
			return n
		}
		info, want := timedInfo(), map[float64]raft.Index{-1: 0, -29949: 0, 101: 0, 30051: 0}
		for n := 0.0; n < 100; n++ {
			info.Last = raft.Index(40 + n)
			info.Moments = MergeMoments(info.Moments, Moment{info.Last, atSecond(shown(n)), atSecond(shown(n+1) + 0.95)})
			if (n < 49 || n > 53) && (n < 49+wrong || n > 53+wrong) {
				want[n+0.5] = info.Last
			}
		}
		requireIndexes(t, info, want)
	}
}
