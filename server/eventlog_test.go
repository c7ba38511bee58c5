package server_test

import (
	"context"
	"errors"
	"log/slog"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock/server"
)

// blockedHandler is a log handler that blocks until its channel is closed.
type blockedHandler struct{ release chan struct{} }

func (blockedHandler) Enabled(context.Context, slog.Level) bool { return true }
func (h blockedHandler) WithAttrs([]slog.Attr) slog.Handler     { return h }
func (h blockedHandler) WithGroup(string) slog.Handler          { return h }
func (h blockedHandler) Handle(context.Context, slog.Record) error {
	<-h.release
	return nil
}

func TestBlockedLoggerDelaysNeitherCommandsNorClose(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		log := blockedHandler{make(chan struct{})}
		defer close(log.release)
		c := newCluster(t, 3, func(c *cluster) {
			c.options = func(o *server.Options) { o.Logger = slog.New(log) }
		}).start()
		require.Equal(t, "1", c.propose("a"))
		c.leader().crash(0)
		require.Equal(t, "2", c.propose("b"))
		for _, m := range c.members {
			if m.server == nil {
				continue
			}
			before := time.Now()
			m.stop() // fails the test if Close fails or leaves the Raft log open
			require.Less(t, time.Since(before), 3*time.Second)
		}
	})
}

// fullDiskHandler is a log handler that fails while full returns true.
type fullDiskHandler struct {
	slog.Handler
	full func() bool
}

func (h fullDiskHandler) Enabled(context.Context, slog.Level) bool { return true }

func (h fullDiskHandler) Handle(ctx context.Context, r slog.Record) error {
	if h.full() {
		return errors.New("no space left on device")
	}
	return h.Handler.Handle(ctx, r)
}

func (h fullDiskHandler) WithAttrs(attrs []slog.Attr) slog.Handler {
	return fullDiskHandler{h.Handler.WithAttrs(attrs), h.full}
}

func TestStatusCountsLostLogLines(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		c := newCluster(t, 1, func(c *cluster) {
			c.options = func(o *server.Options) {
				o.Logger = slog.New(fullDiskHandler{slog.DiscardHandler, func() bool { return true }})
			}
		}).start()
		c.leader()
		require.Positive(t, c.members[0].server.Status().LogLinesLost)
	})
}
