package datadir

import (
	"os"
	"path/filepath"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock/backup"
	"github.com/oarlock/oarlock/raft"
)

func testTime(seconds int64) time.Time { return time.Unix(1_800_000_000+seconds, 0).UTC() }

func TestTimesSurviveATornRecordAndARestart(t *testing.T) {
	dir := t.TempDir()
	m := Dir(dir).CommitTimes()
	require.NoError(t, m.Record(5, testTime(0)))
	require.NoError(t, m.Record(5, testTime(10)), "nothing was committed since")
	require.NoError(t, m.Record(9, testTime(20)))
	path := filepath.Join(dir, TimesName)
	content, err := os.ReadFile(path)
	require.NoError(t, err)
	require.Len(t, content, 2*timeRecordBytes)
	require.NoError(t, os.WriteFile(path, append(content, "torn"...), 0o600))

	m = Dir(dir).CommitTimes()
	require.NoError(t, m.Record(12, testTime(30)))
	all, err := m.Between(0, 100)
	require.NoError(t, err)
	require.Equal(t, []backup.Moment{{Index: 5, Time: testTime(0)}, {Index: 9, Time: testTime(20)}, {Index: 12, Time: testTime(30)}}, all)
	some, err := m.Between(6, 11)
	require.NoError(t, err)
	require.Equal(t, all[1:2], some)
}

func TestOnlyTheNewerTimesAreKept(t *testing.T) {
	dir := t.TempDir()
	var content []byte
	for k := range timeRecordsMax {
		content = appendTimeRecord(content, backup.Moment{Index: raft.Index(k + 1), Time: testTime(int64(k))})
	}
	require.NoError(t, os.WriteFile(filepath.Join(dir, TimesName), content, 0o600))
	m := Dir(dir).CommitTimes()
	require.NoError(t, m.Record(timeRecordsMax+1, testTime(timeRecordsMax)))
	all, err := m.Between(0, 1<<40)
	require.NoError(t, err)
	require.Len(t, all, timeRecordsMax/2+1)
	require.Equal(t, raft.Index(timeRecordsMax+1), all[len(all)-1].Index)
}

func TestTimesStayReadableAfterAPartialWrite(t *testing.T) {
	dir := t.TempDir()
	m, path := Dir(dir).CommitTimes(), filepath.Join(dir, TimesName)
	require.NoError(t, m.Record(5, testTime(0)))
	content, err := os.ReadFile(path)
	require.NoError(t, err)
	full, err := os.OpenFile("/dev/full", os.O_WRONLY, 0)
	if err != nil {
		t.Skip("needs /dev/full")
	}
	require.NoError(t, full.Close())
	require.NoError(t, os.Remove(path))
	require.NoError(t, os.Symlink("/dev/full", path))
	require.ErrorIs(t, m.Record(9, testTime(10)), syscall.ENOSPC)
	require.NoError(t, os.Remove(path))
	require.NoError(t, os.WriteFile(path, append(content, "torn"...), 0o600))
	require.NoError(t, m.Record(12, testTime(20)))
	all, err := m.Between(0, 100)
	require.NoError(t, err)
	require.Equal(t, []backup.Moment{{Index: 5, Time: testTime(0)}, {Index: 12, Time: testTime(20)}}, all)
}
