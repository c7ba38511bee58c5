package chans

import (
	"testing"

	"github.com/stretchr/testify/require"
)

func TestNotifyMergesPendingWakeUps(t *testing.T) {
	c := make(chan struct{}, 1)
	Notify(c)
	Notify(c)
	require.Len(t, c, 1)
}

func TestChannelOfGoClosesAfterTheFunction(t *testing.T) {
	release := make(chan struct{})
	done := Go(func() { <-release })
	require.False(t, IsClosed(done))
	close(release)
	<-done
	require.True(t, IsClosed(done))
}
