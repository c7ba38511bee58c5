package seglog

import "github.com/oarlock/oarlock/persistentlog"

var _ persistentlog.SpaceManaged = (*Log)(nil)

// backgroundBytes returns the disk space that the log may need at any time, given the capacity of its newest segment:
// one more segment, plus the live blocks that it copies from old ones.
func backgroundBytes(capacity int64) int64 { return 2 * capacity }

// Room implements persistentlog.SpaceManaged.
func (l *Log) Room() persistentlog.SpaceManager { return l.reserve.Room() }
