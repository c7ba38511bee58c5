package main

import (
	"errors"
	"fmt"
	"io/fs"

	"github.com/spf13/cobra"

	"github.com/oarlock/oarlock/config"
	"github.com/oarlock/oarlock/persistentlog"
)

// The exit statuses. docs/operations.md lists them; scripts and supervisors may rely on them.
const (
	exitFailed   = 1 // the command failed, or its answer is no; the error says why
	exitUsage    = 2 // wrong words or a config that cannot be used, of every command but node and cluster
	exitStorage  = 3 // the server stopped itself: its store or its state machine failed
	exitLost     = 4 // the demo found something lost
	exitNoResult = 5 // kv, rollback: the cluster gave no result, so the outcome is unknown

	// The Go runtime ends a process that crashes with status 2. A supervisor has to start such a server again, and must
	// not start one whose config cannot be used, so node and cluster have the statuses of sysexits(3) in the place of
	// exitUsage.
	exitServerUsage  = 64 // wrong words
	exitServerConfig = 78 // the config, a file that it names, or the data directory cannot be used
)

// exitError carries the exit status of an error.
type exitError struct {
	code int
	err  error
}

func (e *exitError) Error() string { return e.err.Error() }

func (e *exitError) Unwrap() error { return e.err }

// withCode gives an error its exit status. Commands say exitUsage for everything that the user has to correct before
// the command is repeated; exitStatus makes of it what fits the command.
func withCode(code int, err error) error {
	if err == nil {
		return nil
	}
	return &exitError{code: code, err: err}
}

// exitStatus is the status with which a command, named as `oarlock node`, ends after an error.
func exitStatus(command string, err error) int {
	code := exitFailed
	var coded *exitError
	if errors.As(err, &coded) {
		code = coded.code
	}
	if code != exitUsage || command != "oarlock node" && command != "oarlock cluster" {
		return code
	}
	var mistake *config.Error
	var file *fs.PathError
	if errors.As(err, &mistake) || errors.As(err, &file) || unusable(err) {
		return exitServerConfig
	}
	return exitServerUsage
}

// unusable reports whether a data directory or an address cannot be used until somebody corrects it.
func unusable(err error) bool {
	return errors.Is(err, persistentlog.ErrNotFormatted) || errors.Is(err, persistentlog.ErrFormatVersion) ||
		errors.Is(err, fs.ErrPermission)
}

// checkTimes refuses a time that cannot be: with it the command would fail as if nobody had answered.
func checkTimes(c *cobra.Command) error {
	for _, name := range []string{"timeout", "ttl"} {
		d, err := c.Flags().GetDuration(name)
		switch {
		case err != nil: // the command has no such flag
		case d < 0:
			return withCode(exitUsage, fmt.Errorf("--%s %v is negative", name, d))
		case d == 0 && name == "timeout":
			return withCode(exitUsage, errors.New("--timeout 0s leaves no time for an answer; use a positive duration"))
		}
	}
	return nil
}
