package server

import (
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock/internal/bubble"
)

func TestLargeProcessIsSampledLessOften(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		for range stackSampleInterval/stackSampleIntervalEach + 1 {
			go func() { <-t.Context().Done() }()
		}
		s := stackSampler{taken: time.Now()}
		for _, want := range []bool{false, true} {
			time.Sleep(stackSampleInterval)
			_, fresh := s.sampleAfter(s.taken)
			require.Equal(t, want, fresh)
		}
	})
}

func TestSampleFindsAQueueThatWaitsForALock(t *testing.T) {
	l := new(jobQueue)
	l.watchdog = newWatchdog(l)
	var running sync.WaitGroup
	defer running.Wait()
	l.mu.Lock()
	defer l.mu.Unlock()
	running.Go(l.run)
	require.Eventually(t, func() bool { return findBlockedCalls()[l.address()].lock }, time.Minute, time.Millisecond)
}
