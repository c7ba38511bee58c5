package datadir

import (
	"encoding/binary"
	"hash/crc32"
	"time"

	"github.com/oarlock/oarlock/backup"
	"github.com/oarlock/oarlock/internal/system/osfile"
	"github.com/oarlock/oarlock/internal/text/smallfile"
	"github.com/oarlock/oarlock/raft"
)

// timeRecordBytes is the size of a record in the file of commit times: an index, nanoseconds since 1970, and the CRC-32C of both.
const timeRecordBytes = 20

// timesBytesMax limits the size of the file of commit times. Release 0.2.0, which wrote the file, kept it below 60,000 records.
const timesBytesMax = 4 << 20

var castagnoli = crc32.MakeTable(crc32.Castagnoli)

// CommitTimes returns the commit times that release 0.2.0 recorded for the indexes from first to last, both included.
// That release wrote the commit index of the default group and the wall time into a file every ten seconds. The log now
// has the times, so the file is only read.
func (d Dir) CommitTimes(first, last raft.Index) (found []backup.Moment, err error) {
	content, err := smallfile.Read(d.Path(TimesName), timesBytesMax)
	for ; len(content) >= timeRecordBytes; content = content[timeRecordBytes:] {
		index, nanos := raft.Index(binary.BigEndian.Uint64(content)), int64(binary.BigEndian.Uint64(content[8:]))
		if crc32.Checksum(content[:16], castagnoli) == binary.BigEndian.Uint32(content[16:]) && index >= first && index <= last {
			found = append(found, backup.Moment{Index: index, Time: time.Unix(0, nanos).UTC()})
		}
	}
	return found, osfile.IgnoreMissing(err)
}
