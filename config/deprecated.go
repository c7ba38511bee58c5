package config

import (
	"context"

	"github.com/oarlock/oarlock/client"
	"github.com/oarlock/oarlock/raft"
)

// SetBackOptions configures SetBack.
//
// Deprecated: Use RollbackOptions.
type SetBackOptions = RollbackOptions

// SetBack replaces the state of a running cluster with the state in a backup file.
//
// Deprecated: Use Rollback.
func SetBack(ctx context.Context, c *client.Client, path string, o RollbackOptions) (raft.Index, error) {
	return Rollback(ctx, c, path, o)
}

// LookAtCertificates checks the server's TLS files immediately.
//
// Deprecated: Use CheckCertificates.
func (s *Server) LookAtCertificates() { s.CheckCertificates() }
