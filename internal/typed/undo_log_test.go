package typed

import (
	"testing"

	"github.com/stretchr/testify/require"
)

func TestUndoLogKeepsNoChangeAndNoLargeBuffer(t *testing.T) {
	var log undoLog
	for _, changes := range []int{1, keptElementsMax / 2, keptElementsMax, keptElementsMax + 1, 1} {
		log.begin()
		for range changes {
			log.recordRow(&table{key: []byte{1}}, nil)
			log.recordTimer(new(timerQueue), "")
		}
		log.end()
		require.Zero(t, len(log.tables)+len(log.timers)+len(log.space), "after %d changes", changes)
		require.LessOrEqual(t, max(cap(log.tables), cap(log.timers), cap(log.space)), keptElementsMax)
	}
}
