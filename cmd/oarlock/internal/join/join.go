// Package join prepares a server that joins a running cluster, for `oarlock join`. It makes the configuration file list
// the server, and formats the server's data directory. It prints nothing.
package join

import (
	"errors"
	"fmt"
	"time"

	"github.com/oarlock/oarlock/cmd/oarlock/internal/service"
	"github.com/oarlock/oarlock/config"
	"github.com/oarlock/oarlock/internal/remote"
	"github.com/oarlock/oarlock/persistentlog"
	"github.com/oarlock/oarlock/raft"
)

// Request describes the server that joins. Errors name its fields by the command's flags.
type Request struct {
	Path    string // the configuration file, which need not exist if From is set
	ID      raft.ServerID
	From    string        // the address of a running server
	Timeout time.Duration // limits each request to that server

	Address, Listen, ClientAddress, Data string // as in config.Member; empty if the user has not given them

	Spare bool   // as in config.Member
	Zone  string // the server's tag "zone"; empty if the user has not given it

	ServerTLS config.TLS // the new server's own files
	ClientTLS config.TLS // the files for connecting to running servers
	Insecure  bool       // the new server may run without TLS
	// Dialer returns the way to the servers of a configuration, for a client with the given files.
	Dialer func(*config.Config, config.TLS) remote.Dialer
}

// Edit is what a join has done to the configuration file.
type Edit int

// The values of Edit.
const (
	NoEdit Edit = iota
	AddedMember
	CreatedFile
)

// Result describes a server that is formatted, but not yet a member.
type Result struct {
	Config        *config.Config
	Member        config.Member
	Edit          Edit
	AlreadyListed bool     // the file or the cluster already listed this server
	MayBeMember   bool     // AlreadyListed, unless a running server reports that the cluster has no such member
	Notes         []string // which settings a created file has taken over, and which are left to set
}

// UsageError is a mistake in the request or in the configuration file, which the user must correct.
type UsageError struct{ error }

// Unwrap returns the mistake.
func (e UsageError) Unwrap() error { return e.error }

func usage(err error) error { return UsageError{err} }

// Run prepares the configuration file and formats the data directory. If formatting fails, it restores the file.
func Run(r Request) (Result, error) {
	r.ClientTLS = completeTLS(r.ClientTLS, r.ServerTLS)
	conf, file, err := r.prepareConfig()
	if err != nil {
		return Result{}, err
	}
	m, err := conf.Member(r.ID)
	if err == nil {
		err = formatJoining(conf, m)
	}
	if err != nil {
		if undoErr := file.undo(); undoErr != nil {
			err = fmt.Errorf("%w (cannot remove member %d from %s: %w; remove it by hand, then repeat the command)",
				err, r.ID, r.Path, undoErr)
		}
		return Result{}, err
	}
	return Result{
		Config: conf, Member: m, Edit: file.kind, AlreadyListed: file.alreadyListed, Notes: file.notes,
		MayBeMember: file.alreadyListed && r.mayBeMember(conf),
	}, nil
}

// formatJoining formats the store of a joining server, and adds advice if the directory already has a store.
func formatJoining(conf *config.Config, m config.Member) error {
	err := service.Run(conf, m, func() error { return conf.FormatJoining(m.ID) })
	if errors.Is(err, persistentlog.ErrFormatted) {
		err = fmt.Errorf("%w; nothing was changed. If the directory contains the store that you are replacing, move "+
			"the directory away; if it belongs to another server, choose a different data directory", err)
	}
	if err != nil {
		return fmt.Errorf("server %d: %w", m.ID, err)
	}
	return nil
}
