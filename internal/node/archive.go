package node

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"time"

	"github.com/oarlock/oarlock/client"
	"github.com/oarlock/oarlock/internal/system/clock"
	"github.com/oarlock/oarlock/raft"
)

// Archiver archives the cluster until ctx is done, as archive.Run does. It is a function so that package slim does not
// link the archive and its compression.
type Archiver func(ctx context.Context, from *client.Client, logger *slog.Logger, problem func(error)) error

const (
	// archiveRetryInterval is how often an archiver checks whether an operator has corrected a wrong destination.
	archiveRetryInterval = 30 * time.Second
	// archiveStopTimeout is how long a closed server waits for its archiver, whose file system may hang.
	archiveStopTimeout = 5 * time.Second
)

// startArchiver runs the archiver until ctx is done. A failure is reported through SetProblem, and does not stop the server.
func (s *Server) startArchiver(ctx context.Context, o Options, logger *slog.Logger) {
	if s.spec.Archive == nil {
		return
	}
	logger = s.spec.componentLogger(logger, "archive")
	done := make(chan struct{})
	go func() {
		defer close(done)
		for {
			err := s.runArchiver(ctx, o, logger)
			if ctx.Err() != nil {
				if err != nil {
					logger.Warn("the archiver has stopped with an error", "error", err)
				}
				return
			}
			s.SetProblem("archive", fmt.Errorf("this server does not archive: %w", err))
			if !clock.Sleep(ctx, archiveRetryInterval) {
				return
			}
		}
	}()
	s.resources = append(s.resources, func() error {
		select {
		case <-done:
		case <-time.After(archiveStopTimeout):
			logger.Warn("the archiver has not stopped; its directory may be on a file system that hangs")
		}
		return nil
	})
}

func (s *Server) runArchiver(ctx context.Context, o Options, logger *slog.Logger) error {
	var group raft.GroupID
	if o.DefaultGroupOnly {
		group = raft.DefaultGroup
	}
	c, err := s.newOwnClient(group)
	if err != nil {
		return err
	}
	err = s.spec.Archive(ctx, c, logger, func(problem error) { s.SetProblem("archive", problem) })
	return errors.Join(err, c.Close())
}
