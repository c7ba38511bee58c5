package admin

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock/internal/bubble"
)

func TestGroupStopsWaitingForTheOutputBeforeItsBackupExpiresOnANarrowLink(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		const partBytes, bytesPerSecond, expiry = 1 << 20, 125_000, time.Minute
		requested := time.Now()
		time.Sleep(setGroupsAtOnce * partBytes * time.Second / bytesPerSecond)
		part := &setPart{ctx: t.Context(), download: &setDownload{output: make(chan struct{})}}
		_, err := part.Write(make([]byte, setBufferBytes+1))
		require.ErrorIs(t, err, errOutputBusy)
		require.Less(t, time.Since(requested), expiry)
	})
}
