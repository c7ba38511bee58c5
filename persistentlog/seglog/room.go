package seglog

import "github.com/oarlock/oarlock/persistentlog"

var _ persistentlog.Roomy = (*Log)(nil)

// backgroundBytes returns the disk space that the log may need at any time, given the capacity of its newest segment:
// one more segment, plus the live blocks that it copies from old ones.
func reserveWork(room int64) int64 { return 2 * room }

// Room implements persistentlog.Roomy.
func (l *Log) Room() persistentlog.Room { return l.reserve.Room() }
