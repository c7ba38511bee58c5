package server

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

func TestArchiversReportReplacesTheCopyThatAnOlderServerHasPassedOn(t *testing.T) {
	whole, stripped := backupMark{Index: 5, Time: 7, LagMax: time.Minute}, backupMark{Index: 5, Time: 7}
	require.True(t, whole.follows(stripped))
	require.False(t, stripped.follows(whole))
}
