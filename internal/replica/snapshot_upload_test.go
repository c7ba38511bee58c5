package replica

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock/internal/apply"
)

func TestCaptureRefusedByAnUploadDoesNotDelayTheNextSnapshot(t *testing.T) {
	const now = time.Second
	s := &newTestReplica(t).snapshots
	s.running, s.demand.retryAt = true, now+followerSnapshotInterval // as startOnDemand leaves them

	refused := &CaptureJob{}
	refused.retryableErr = apply.ErrUploading
	s.finishCapture(refused)
	require.LessOrEqual(t, s.demand.retryAt, now)
}
