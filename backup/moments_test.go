package backup

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock/raft"
)

func TestIndexAtReturnsTheLatestMomentUpToTheTime(t *testing.T) {
	at := func(seconds int) time.Time { return time.Unix(int64(1_800_000_000+seconds), 0).UTC() }
	info, _ := exampleContents(nil)
	_, err := info.IndexAt(at(0))
	require.ErrorContains(t, err, "specify the last entry to restore instead, from 40 to 43")
	info.Moments = []Moment{{41, at(0)}, {42, at(10)}, {43, at(60)}}
	info.Taken = at(100)
	for seconds, want := range map[int]raft.Index{0: 41, 9: 41, 10: 42, 59: 42, 60: 43, 100: 43} {
		index, err := info.IndexAt(at(seconds))
		require.NoError(t, err)
		require.Equal(t, want, index, "after %d s", seconds)
	}
	for _, seconds := range []int{-1, 101} {
		_, err := info.IndexAt(at(seconds))
		require.ErrorContains(t, err, "this backup covers the period from 2027-01-15T08:00:00Z to 2027-01-15T08:01:40Z, which does not include")
	}
	body, err := info.encode()
	require.NoError(t, err)
	again, err := decodeInfo(body)
	require.NoError(t, err)
	require.Equal(t, info, again)
}
