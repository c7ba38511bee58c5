package main

import (
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"time"

	"github.com/spf13/cobra"

	"github.com/oarlock/oarlock/client"
	"github.com/oarlock/oarlock/cmd/oarlock/internal/keyspace"
	"github.com/oarlock/oarlock/cmd/oarlock/internal/lock"
	"github.com/oarlock/oarlock/internal/text/shell"
	"github.com/oarlock/oarlock/statemachine/kv"
)

// lockFlags are the flags of lock.
type lockFlags struct {
	kvFlags
	wait     time.Duration
	waitsFor bool // --wait was given
	guard    bool
}

func newLock() *cobra.Command {
	f := &lockFlags{}
	c := &cobra.Command{
		Use: "lock NAME -- COMMAND [ARGUMENT...]", Short: "Run a command while holding a cluster-wide lock",
		Long: "Waits for the lock NAME, runs COMMAND, renews the lock while the command runs, and releases it afterwards.\n" +
			"The lock is the key " + lock.Prefix + "NAME of the key-value store. Each shard set has its own locks and tokens.\n\n" +
			"OARLOCK_TOKEN in the command's environment is a fencing token: a number that is higher for each later holder.\n" +
			"Pass it to other systems, so that they can reject a former holder.\n\n" +
			"The command runs in a process group of its own, which receives the signals sent to oarlock. If the lock\n" +
			"cannot be renewed, all its processes get SIGTERM after 70% of --ttl and SIGKILL after 90%, before anybody\n" +
			"else can get the lock. They get SIGKILL at once if the key is deleted or changed. When the command exits\n" +
			"by itself, only its process group is killed.\n\n" +
			"The exit status is that of the command, or 128 plus the signal that ended it. Otherwise it is:\n" +
			"  124  the lock was not free within --wait\n" +
			"  125  the lock was lost, and the command was stopped\n" +
			"  126  the command cannot be run\n" +
			"  127  the command was not found\n" +
			"  2, 5 as for `oarlock kv`; the command has not run",
	}
	c.Flags().StringVar(&f.shards, "shards", "", shardsFlagHelp)
	c.Flags().DurationVar(&f.timeout, "timeout", 10*time.Second, "how long to keep retrying each request")
	c.Flags().BoolVar(&f.anyApplication, "any-application", false, "continue even if the cluster runs another application")
	c.Flags().DurationVar(&f.ttl, "ttl", 15*time.Second, "how long the lock outlives a holder that has failed")
	c.Flags().DurationVar(&f.wait, "wait", 0, "give up if the lock is not free within this time (default: no limit)")
	c.Flags().BoolVar(&f.guard, lock.GuardFlag, false, "")
	c.Flags().Lookup(lock.GuardFlag).Hidden = true
	c.RunE = func(cmd *cobra.Command, a []string) error {
		if !lock.Supported {
			return withCode(exitUsage, errors.New("this command needs a Unix system, where it can stop the command's process group"))
		}
		if f.guard {
			return withLockCode(lock.RunGuard(dataOut, warnOfLock))
		}
		f.waitsFor = cmd.Flags().Changed("wait")
		if err := f.check(cmd, a); err != nil {
			return err
		}
		return f.runWithKeyspace(func(ctx context.Context, k keyspace.Space, a []string) error {
			return withClientOf(k, lock.Prefix+a[0], func(c *client.Client) error { return f.runLocked(ctx, c, a) })
		})(cmd, a)
	}
	return c
}

func (f *lockFlags) check(cmd *cobra.Command, a []string) error {
	switch {
	case cmd.ArgsLenAtDash() != 1 || len(a) < 2 || a[0] == "":
		return withCode(exitUsage, fmt.Errorf("give one NAME, then --, then the command; usage: %s", cmd.UseLine()))
	case len(lock.Prefix+a[0]) > kv.KeyBytesMax:
		return withCode(exitUsage, fmt.Errorf("NAME has %d bytes; use at most %d", len(a[0]), kv.KeyBytesMax-len(lock.Prefix)))
	case f.ttl < lock.TTLMin:
		return withCode(exitUsage, fmt.Errorf("--ttl %v leaves no time to renew the lock; use at least %v", f.ttl, lock.TTLMin))
	case f.wait < 0:
		return withCode(exitUsage, fmt.Errorf("--wait %v is negative", f.wait))
	}
	_, err := exec.LookPath(a[1])
	if errors.Is(err, exec.ErrNotFound) || errors.Is(err, os.ErrNotExist) {
		return withCode(exitNotFound, err)
	}
	return withCode(exitCannotRun, err)
}

func (f *lockFlags) runLocked(ctx context.Context, c *client.Client, a []string) error {
	status, err := lock.Run(ctx, c, lock.Request{
		Name: a[0], Command: a[1:], TTL: f.ttl, Timeout: f.timeout, Wait: f.wait, WaitIsLimited: f.waitsFor,
		ShareStreams: shareStreams, Warn: warnOfLock,
	})
	if status != 0 {
		return withCode(status, errReported)
	}
	if errors.Is(err, lock.ErrBusy) {
		getArgs := "get"
		if f.shards != "" {
			getArgs = "--shards " + shell.Word(f.shards) + " get"
		}
		err = fmt.Errorf("%w; `oarlock kv %s %s` names its holder", err, getArgs, shell.Word(lock.Prefix+a[0]))
	}
	return withLockCode(err)
}

func warnOfLock(err error) { printWithin(stderr, exitMessageWait, "oarlock: "+err.Error()) }

// withLockCode attaches the exit status to an error of package lock.
func withLockCode(err error) error {
	switch {
	case errors.Is(err, lock.ErrBusy):
		return withCode(exitLockBusy, err)
	case errors.Is(err, lock.ErrLost):
		return withCode(exitLockLost, err)
	case errors.Is(err, lock.ErrCannotRun):
		return withCode(exitCannotRun, err)
	case errors.Is(err, lock.ErrNotGuard):
		return withCode(exitUsage, err)
	}
	return err
}
