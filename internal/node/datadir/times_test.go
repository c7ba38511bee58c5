package datadir

import (
	"encoding/binary"
	"hash/crc32"
	"os"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock/backup"
)

func TestTimesOfAnOldReleaseAreReadDespiteDamagedRecords(t *testing.T) {
	dir := Dir(t.TempDir())
	none, err := dir.CommitTimes(0, 100)
	require.NoError(t, err)
	require.Empty(t, none)

	var content []byte
	for _, index := range []uint64{5, 9, 12, 20} {
		record := binary.BigEndian.AppendUint64(binary.BigEndian.AppendUint64(nil, index), index*1e9)
		content = binary.BigEndian.AppendUint32(append(content, record...), crc32.Checksum(record, castagnoli))
	}
	content[timeRecordBytes+10]++
	require.NoError(t, os.WriteFile(dir.Path(TimesName), append(content, "torn"...), 0o600))
	found, err := dir.CommitTimes(5, 12)
	require.NoError(t, err)
	require.Equal(t, []backup.Moment{{Index: 5, Time: time.Unix(5, 0).UTC()}, {Index: 12, Time: time.Unix(12, 0).UTC()}}, found)
}
