package client_test

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"net"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock/backup"
	"github.com/oarlock/oarlock/client"
	"github.com/oarlock/oarlock/internal/slowtest"
	"github.com/oarlock/oarlock/transport/memnet"
)

// lossyConn closes itself after a write if lose returns true. The server then receives the request, but the client
// does not receive the response.
type lossyConn struct {
	net.Conn
	lose func() bool
}

func (c lossyConn) Write(p []byte) (int, error) {
	n, err := c.Conn.Write(p)
	if err == nil && c.lose() {
		time.Sleep(50 * time.Millisecond)
		err = c.Conn.Close()
	}
	return n, err
}

func TestBackupAndRollbackReportTheirTrueOutcomeWhenResponsesAreLost(t *testing.T) {
	slowtest.Mark(t)
	var done, refused, lost int
	for seed := range uint64(25) {
		withCluster(t, func(t *testing.T, h *testCluster) {
			var mu sync.Mutex
			random := rand.New(rand.NewPCG(seed, 0))
			lose := func() bool {
				mu.Lock()
				defer mu.Unlock()
				if random.IntN(8) > 0 {
					return false
				}
				lost++
				return true
			}
			c := h.client(client.Options{})
			lossy := openClient(t, client.Options{
				Servers: []string{memnet.Address(1), memnet.Address(2), memnet.Address(3)},
				Dial: func(ctx context.Context, address string) (net.Conn, error) {
					conn, err := h.net.DialAddress(ctx, address)
					return lossyConn{conn, lose}, err
				},
			})
			_, err := c.Propose(t.Context(), []byte("x"))
			require.NoError(t, err)
			var file bytes.Buffer
			for attempt := 0; ; attempt++ {
				file.Reset()
				if _, err = lossy.Backup(t.Context(), &file, client.BackupOptions{}); err == nil {
					break
				}
				require.Less(t, attempt, 10, "seed %d: %v", seed, err)
			}
			_, err = c.Propose(t.Context(), []byte("x"))
			require.NoError(t, err)

			state, err := backup.NewReader(&file)
			require.NoError(t, err)
			_, outcome := lossy.Rollback(t.Context(), state.Info(), state, client.RollbackOptions{})
			count, err := c.Query(t.Context(), []byte("x"))
			require.NoError(t, err)
			switch message := fmt.Sprintf("seed %d: %v", seed, outcome); {
			case outcome == nil:
				done++
				require.Equal(t, "1", string(count), message)
			case !errors.Is(outcome, client.ErrUnknown):
				refused++
				require.ErrorIs(t, outcome, client.ErrRollback, message)
				require.Equal(t, "2", string(count), message)
			}
		})
	}
	t.Logf("%d rollbacks succeeded, %d were refused, %d responses were lost", done, refused, lost)
	require.Positive(t, done)
	require.Positive(t, lost)
}

func TestRollbackDryRunLeavesTheStateForTheRealRun(t *testing.T) {
	withCluster(t, func(t *testing.T, h *testCluster) {
		c := h.client(client.Options{})
		_, err := c.Propose(t.Context(), []byte("x"))
		require.NoError(t, err)
		var file bytes.Buffer
		_, err = c.Backup(t.Context(), &file, client.BackupOptions{})
		require.NoError(t, err)
		state, err := backup.NewReader(&file)
		require.NoError(t, err)
		for _, dryRun := range []bool{true, false} {
			_, err = c.Rollback(t.Context(), state.Info(), state, client.RollbackOptions{DryRun: dryRun})
			require.NoError(t, err)
		}
	})
}
