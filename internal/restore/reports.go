package restore

import (
	"fmt"
	"time"

	"github.com/oarlock/oarlock/internal/wire"
	"github.com/oarlock/oarlock/raft"
)

const (
	// ReportLifetime is how long a status mentions a finished restore or rollback at most.
	ReportLifetime = 24 * time.Hour
	// ReportLogMessage is the message of the log lines that repeat those reports.
	ReportLogMessage = "outcome of a restore"
)

// DescribeDroppedData tells the operator that the backups of some groups had data in a field that the program drops.
// elements is zero if only their log entries may have had some.
func DescribeDroppedData(field string, elements uint64, groups []raft.GroupID) error {
	use, where := fmt.Sprintf("had %d elements", elements), "groups "+wire.NameGroups(groups)
	switch elements {
	case 0:
		use = "its log entries may have used"
	case 1:
		use = "had 1 element"
	}
	if len(groups) == 1 {
		where = fmt.Sprintf("group %d", groups[0])
	}
	return wire.KindDroppedData.Mark(fmt.Errorf("a backup was restored without %s, which %s in %s, because the program has dropped "+
		"that field; if you need the data, restore the backup with a release that still has the field", field, use, where))
}
