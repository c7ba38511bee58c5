package main

import (
	"errors"
	"fmt"
	"io/fs"

	"github.com/spf13/cobra"

	"github.com/oarlock/oarlock/config"
	"github.com/oarlock/oarlock/persistentlog"
)

// These are the command's exit statuses. They are documented, and scripts and supervisors rely on them.
const (
	exitFailed   = 1 // the command failed, or its answer is no; the error says why
	exitUsage    = 2 // invalid arguments or configuration, in every command except node and cluster
	exitStorage  = 3 // the server stopped itself: its store or its state machine failed
	exitLost     = 4 // the demo found a lost write
	exitNoResult = 5 // the command has no result, or only a part of it

	// The lock command passes on the exit status of the program that it runs. For its own failures it therefore uses the
	// same statuses as timeout(1) and shells.
	exitLockBusy  = 124
	exitLockLost  = 125
	exitCannotRun = 126
	exitNotFound  = 127

	// The Go runtime exits with status 2 when a process crashes. A supervisor must restart a crashed server, but not a
	// misconfigured one. The node and cluster commands therefore use these statuses from sysexits(3) instead of
	// exitUsage.
	exitServerUsage  = 64 // invalid arguments
	exitServerConfig = 78 // the config, a file that it names, or the data directory cannot be used
)

// errReported ends the program without a message, because another program has reported the failure.
var errReported = errors.New("the command has failed")

// exitError carries the exit status of an error.
type exitError struct {
	code int
	err  error
}

func (e *exitError) Error() string { return e.err.Error() }

func (e *exitError) Unwrap() error { return e.err }

// withCode attaches an exit status to an error. Commands use exitUsage for every mistake that the user must correct,
// and exitStatus translates it for the commands that run servers.
func withCode(code int, err error) error {
	if err == nil {
		return nil
	}
	return &exitError{code: code, err: err}
}

// exitStatus returns the exit status for an error. command is the full name of the command, such as "oarlock node".
func exitStatus(command string, err error) int {
	code := exitFailed
	if coded, ok := errors.AsType[*exitError](err); ok {
		code = coded.code
	}
	if code != exitUsage || command != "oarlock node" && command != "oarlock cluster" {
		return code
	}
	var mistake *config.Error
	var file *fs.PathError
	if errors.As(err, &mistake) || errors.As(err, &file) || needsOperator(err) {
		return exitServerConfig
	}
	return exitServerUsage
}

// needsOperator reports whether err means that a data directory or an address is unusable until an operator corrects
// it.
func needsOperator(err error) bool {
	return errors.Is(err, persistentlog.ErrNotFormatted) || errors.Is(err, persistentlog.ErrFormatVersion) ||
		errors.Is(err, fs.ErrPermission)
}

// checkDurationFlags rejects a negative duration and a zero timeout. With such a value, the command would fail with a
// misleading error that no server has answered.
func checkDurationFlags(c *cobra.Command) error {
	for _, name := range []string{"timeout", "ttl"} {
		d, err := c.Flags().GetDuration(name)
		switch {
		case err != nil || !c.Flags().Changed(name): // the command has no such flag, or uses its default
		case d < 0:
			return withCode(exitUsage, fmt.Errorf("--%s %v is negative", name, d))
		case d == 0 && name == "timeout":
			return withCode(exitUsage, errors.New("--timeout 0s leaves no time for an answer; use a positive duration"))
		}
	}
	return nil
}
