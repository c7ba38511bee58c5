package replica

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

func TestElectionsAreEarlyUnlessTheTimeoutWasRaisedOrTheOptionIsSet(t *testing.T) {
	for timeout, byDefault := range map[time.Duration]bool{
		0: true, electionTimeoutMinDefault / 2: true, electionTimeoutMinDefault: true, electionTimeoutMinDefault + time.Millisecond: false,
	} {
		require.Equal(t, byDefault, (&GroupOptions{ElectionTimeoutMin: timeout}).electsEarly(), timeout)
		for _, set := range []bool{true, false} {
			require.Equal(t, set, (&GroupOptions{ElectionTimeoutMin: timeout, EarlyElections: &set}).electsEarly(), timeout)
		}
	}
}
