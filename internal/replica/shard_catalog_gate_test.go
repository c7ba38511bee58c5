package replica

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

func TestCatalogReadFromBeforeAPauseDoesNotOpenTheGate(t *testing.T) {
	for _, noticed := range []bool{false, true} {
		var gate catalogGate
		gate.enable(0, time.Second)
		before, _ := gate.observe(0)
		if noticed { // Another goroutine runs before the read returns.
			gate.observe(time.Minute)
		}
		gate.open(before)
		after, open := gate.observe(time.Minute)
		require.False(t, open)

		gate.open(after)
		gate.open(before)
		_, open = gate.observe(time.Minute)
		require.True(t, open, "a late read does not undo a forced start")
	}
}
