package main

import (
	"bytes"
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"time"

	"github.com/spf13/cobra"

	"github.com/oarlock/oarlock/client"
	"github.com/oarlock/oarlock/cmd/oarlock/internal/keyspace"
	"github.com/oarlock/oarlock/statemachine/kv"
)

// A lock is a key with a lifetime, whose value names its holder. Cluster time runs no faster than real time, so the key
// cannot expire earlier than its lifetime after the holder has sent the last successful renewal.

const (
	lockPrefix = "locks/"
	lockTTLMin = time.Second

	// These are percentages of the lifetime, counted from when the last successful renewal was sent. The rest allows for
	// clock drift, and for the time that the kernel needs to end the processes.
	lockRenewAt     = 20
	lockTerminateAt = 70
	lockKillAt      = 90
)

// guardFlag starts the process that kills the command when the lock is lost.
const guardFlag = "guard"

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
			"The lock is the key " + lockPrefix + "NAME of the key-value store. Each shard set has its own locks and tokens.\n\n" +
			"OARLOCK_TOKEN in the command's environment is a fencing token: a number that is higher for each later holder.\n" +
			"Pass it to other systems, so that they can reject a former holder.\n\n" +
			"The command runs in a process group of its own, which receives the signals sent to oarlock. If the lock\n" +
			"cannot be renewed, the group gets SIGTERM after 70% of --ttl and SIGKILL after 90%, before anybody else can\n" +
			"get the lock. It gets SIGKILL at once if the key is deleted or changed, and when the command exits.\n\n" +
			"The exit status is that of the command, or 128 plus the signal that ended it. Otherwise it is:\n" +
			"  124  the lock was not free within --wait\n" +
			"  125  the lock was lost, and the command was stopped\n" +
			"  126  the command cannot be run\n" +
			"  127  the command was not found\n" +
			"  2, 5 as for `oarlock kv`; the command has not run",
	}
	c.Flags().StringVarP(&f.config, "config", "c", defaultConfig, "the cluster's configuration file")
	c.Flags().StringVar(&f.shards, "shards", "", shardsFlagHelp)
	c.Flags().DurationVar(&f.timeout, "timeout", 10*time.Second, "how long to keep retrying each request")
	c.Flags().BoolVar(&f.anyApplication, "any-application", false, "continue even if the cluster runs another application")
	c.Flags().DurationVar(&f.ttl, "ttl", 15*time.Second, "how long the lock outlives a holder that has failed")
	c.Flags().DurationVar(&f.wait, "wait", 0, "give up if the lock is not free within this time (default: no limit)")
	c.Flags().BoolVar(&f.guard, guardFlag, false, "")
	c.Flags().Lookup(guardFlag).Hidden = true
	c.RunE = func(cmd *cobra.Command, a []string) error {
		if !canGuard {
			return withCode(exitUsage, errors.New("this command needs a Unix system, where it can stop the command's process group"))
		}
		if f.guard {
			return runGuard()
		}
		f.waitsFor = cmd.Flags().Changed("wait")
		if err := f.check(cmd, a); err != nil {
			return err
		}
		return f.runWithKeyspace(func(ctx context.Context, k keyspace.Space, a []string) error {
			return withClientOf(k, lockPrefix+a[0], func(c *client.Client) error { return f.runLocked(ctx, c, a) })
		})(cmd, a)
	}
	return c
}

func (f *lockFlags) check(cmd *cobra.Command, a []string) error {
	switch {
	case cmd.ArgsLenAtDash() != 1 || len(a) < 2 || a[0] == "":
		return withCode(exitUsage, fmt.Errorf("give one NAME, then --, then the command; usage: %s", cmd.UseLine()))
	case len(lockPrefix+a[0]) > kv.KeyBytesMax:
		return withCode(exitUsage, fmt.Errorf("NAME has %d bytes; use at most %d", len(a[0]), kv.KeyBytesMax-len(lockPrefix)))
	case f.ttl < lockTTLMin:
		return withCode(exitUsage, fmt.Errorf("--ttl %v leaves no time to renew the lock; use at least %v", f.ttl, lockTTLMin))
	case f.wait < 0:
		return withCode(exitUsage, fmt.Errorf("--wait %v is negative", f.wait))
	}
	_, err := exec.LookPath(a[1])
	if errors.Is(err, exec.ErrNotFound) || errors.Is(err, os.ErrNotExist) {
		return withCode(exitNotFound, err)
	}
	return withCode(exitCannotRun, err)
}

// lock is one attempt to hold a lock.
type lock struct {
	*lockFlags
	client    *client.Client
	name      string
	key       []byte
	holder    []byte
	mayHold   bool      // the key may have this holder's value
	renewedAt time.Time // when the last successful renewal was sent
}

func (f *lockFlags) runLocked(ctx context.Context, c *client.Client, a []string) error {
	host, _ := os.Hostname() // the name only helps a person who reads the key
	l := &lock{
		lockFlags: f, client: c, name: a[0], key: []byte(lockPrefix + a[0]),
		holder: fmt.Appendf(nil, "%s pid %d %s", host, os.Getpid(), rand.Text()),
	}
	defer l.release()
	token, err := l.acquire(ctx)
	if err != nil {
		return err
	}
	return l.run(ctx, a[1:], token)
}

// at returns the time at which a percentage of the lifetime has passed since the last renewal.
func (l *lock) at(percent time.Duration) time.Time { return l.renewedAt.Add(l.ttl / 100 * percent) }

// acquire waits until it has the lock, and returns the fencing token.
func (l *lock) acquire(ctx context.Context) (token uint64, err error) {
	waiting := ctx
	if l.waitsFor {
		var cancel context.CancelFunc
		waiting, cancel = context.WithTimeout(ctx, l.wait)
		defer cancel()
	}
	for {
		if token, err = l.try(ctx); token != 0 || err != nil {
			return token, err
		}
		switch _, err := queryValue(waiting, l.client, kv.GetMissing(l.key)); {
		case err == nil:
		case ctx.Err() == nil && waiting.Err() != nil:
			get := "get"
			if l.shards != "" {
				get = "--shards " + l.shards + " get"
			}
			return 0, withCode(exitLockBusy, fmt.Errorf("the lock %q was not free within %v; `oarlock kv %s %s` names its holder",
				l.name, l.wait, get, l.key))
		default:
			return 0, err
		}
	}
}

// try takes the lock if it is free, and returns the fencing token, or 0 if it did not get the lock. The token is a log
// index at which this process holds the lock, so it lies between the tokens of earlier and later holders.
func (l *lock) try(ctx context.Context) (token uint64, err error) {
	ctx, cancel := context.WithTimeout(ctx, l.timeout)
	defer cancel()
	l.mayHold = true
	for expected := []byte(nil); ; expected = l.holder {
		if l.renewedAt, err = l.set(ctx, expected); errors.Is(err, errLockTaken) {
			l.mayHold = false
			return 0, nil
		} else if err != nil {
			l.mayHold = expected != nil || !errors.Is(err, client.ErrDenied) && !errors.Is(err, client.ErrNotSent)
			return 0, err
		}
		value, err := queryValue(ctx, l.client, kv.Get(l.key))
		if err != nil || !bytes.Equal(value, l.holder) {
			return 0, err
		}
		if time.Now().Before(l.at(lockRenewAt)) { // after a slow answer, the command would have too little time
			return uint64(l.client.Seen()), nil
		}
	}
}

var errLockTaken = errors.New("its key was deleted, has expired or has another holder")

// set writes the holder with a new lifetime if the key has the expected value. It returns the time at which it sent the
// request.
func (l *lock) set(ctx context.Context, expected []byte) (sent time.Time, err error) {
	sent = time.Now()
	result, err := l.client.Propose(ctx, kv.CompareAndSetExpiring(l.key, expected, l.holder, int64(l.ttl)))
	if err != nil {
		return sent, err
	}
	set, err := kv.DecodeCompareAndSet(result)
	if err == nil && !set {
		err = errLockTaken
	}
	return sent, err
}

// renewal is the outcome of an attempt to renew the lock, or the news that it is lost.
type renewal struct {
	sent time.Time
	err  error
}

// keepRenewing reports each renewal until ctx is done. A renewal that fails may be repeated, because it is idempotent.
func (l *lock) keepRenewing(ctx context.Context, next time.Time, report func(renewal)) {
	for {
		select {
		case <-ctx.Done():
			return
		case <-time.After(time.Until(next)):
		}
		attempt, cancel := context.WithTimeout(ctx, l.ttl/100*lockRenewAt)
		sent, err := l.set(attempt, l.holder)
		cancel()
		report(renewal{sent, err})
		if next = sent.Add(l.ttl / 100 * lockRenewAt); err != nil {
			next = sent.Add(l.ttl / 50)
		}
	}
}

// watchKey reports the loss of the lock as soon as an operator or a rollback changes the key. If the servers do not
// support waiting queries, the next renewal detects the loss instead.
func (l *lock) watchKey(ctx context.Context, report func(renewal)) {
	if _, err := queryValue(ctx, l.client, kv.GetChanged(l.key, l.holder)); err == nil {
		report(renewal{err: errLockTaken})
	}
}

// release deletes the key if it is still this holder's. The command's processes have ended.
func (l *lock) release() {
	if !l.mayHold {
		return
	}
	ctx, cancel := context.WithTimeout(context.Background(), min(l.timeout, l.ttl))
	defer cancel()
	if _, err := l.client.Propose(ctx, kv.CompareAndDelete(l.key, l.holder)); err != nil {
		printWithin(stderr, exitMessageWait, fmt.Sprintf("oarlock: cannot release the lock %q, so it expires after %v: %v", l.name, l.ttl, err))
	}
}
