// Package lock runs a command while it holds a cluster-wide lock, for `oarlock lock`.
//
// A lock is a key with a TTL, and the key's value names the holder. After the holder sends a renewal that succeeds, the
// key lasts for at least the TTL, because cluster time runs no faster than real time.
package lock

import (
	"bytes"
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"os/signal"
	"time"

	"github.com/oarlock/oarlock/client"
	"github.com/oarlock/oarlock/cmd/oarlock/internal/keyspace"
	"github.com/oarlock/oarlock/internal/system/clock"
	"github.com/oarlock/oarlock/internal/wire"
	"github.com/oarlock/oarlock/statemachine/kv"
)

const (
	// Prefix precedes the name of a lock in its key.
	Prefix = "locks/"
	// TTLMin is the shortest lifetime that leaves time for a renewal.
	TTLMin = time.Second

	// When to renew the lock, send SIGTERM and send SIGKILL, as percentages of the TTL, counted from when the last successful
	// renewal was sent. The remaining time allows for clock drift, and for the time that the kernel needs to end the processes.
	renewAt     = 20
	terminateAt = 70
	killAt      = 90
)

// GuardFlag is the flag with which `oarlock lock` must call RunGuard.
const GuardFlag = "guard"

// The errors that `oarlock lock` reports with exit statuses of their own.
var (
	ErrBusy      = errors.New("the lock was not free in time")
	ErrLost      = errors.New("the lock was lost")
	ErrCannotRun = errors.New("the command cannot be run")
	ErrNotGuard  = errors.New("only `oarlock lock` itself may use --" + GuardFlag)
)

// Request names a lock and the command that runs under it.
type Request struct {
	Name          string
	Command       []string      // the program and its arguments
	TTL           time.Duration // the lifetime of the key
	Timeout       time.Duration // limits each attempt to take or release the lock
	Wait          time.Duration // how long to wait for another holder, if WaitIsLimited
	WaitIsLimited bool
	// ShareStreams gives the command its standard streams.
	ShareStreams func(*exec.Cmd) (outputIsTerminal bool)
	// Warn receives a failure that does not change the result of Run.
	Warn func(error)
}

// lock is one attempt to hold a lock.
type lock struct {
	Request
	client    *client.Client
	key       []byte
	holder    []byte
	mayHold   bool      // this process may hold the lock, so it must try to release it
	renewedAt time.Time // when the last successful renewal was sent
}

// Run waits for the lock, runs the command, and releases the lock. c is the client of the group that has the lock's key.
// status is the command's exit status, or 128 plus the signal that ended it.
func Run(ctx context.Context, c *client.Client, r Request) (status int, err error) {
	for _, s := range ignoredSignals {
		signal.Ignore(s) // the caller may have installed a handler, and then the command would not ignore the signal
	}
	host, _ := os.Hostname() // the name only helps a person who reads the key
	l := &lock{
		Request: r, client: c, key: []byte(Prefix + r.Name),
		holder: fmt.Appendf(nil, "%s pid %d %s", host, os.Getpid(), rand.Text()),
	}
	defer l.release()
	token, err := l.acquire(ctx)
	if err != nil {
		return 0, err
	}
	return l.run(ctx, token)
}

// at returns the time at which a percentage of the lifetime has passed since the last renewal.
func (l *lock) at(percent time.Duration) time.Time { return l.renewedAt.Add(l.TTL / 100 * percent) }

// acquire waits until it has the lock, and returns the fencing token.
func (l *lock) acquire(ctx context.Context) (token uint64, err error) {
	waiting := ctx
	if l.WaitIsLimited {
		var cancel context.CancelFunc
		waiting, cancel = context.WithTimeout(ctx, l.Wait)
		defer cancel()
	}
	for {
		if token, err = l.try(ctx); token != 0 || err != nil {
			return token, err
		}
		switch _, err := keyspace.QueryValue(waiting, l.client, kv.GetMissing(l.key)); {
		case err == nil:
		case ctx.Err() == nil && waiting.Err() != nil:
			return 0, wire.Reword(ErrBusy, "the lock %q was not free within %v", l.Name, l.Wait)
		default:
			return 0, err
		}
	}
}

// try takes the lock if it is free, and returns the fencing token, or 0 if it did not get the lock. The token is a log
// index at which this process holds the lock, so it lies between the tokens of earlier and later holders.
func (l *lock) try(ctx context.Context) (token uint64, err error) {
	ctx, cancel := context.WithTimeout(ctx, l.Timeout)
	defer cancel()
	l.mayHold = true
	for expected := []byte(nil); ; expected = l.holder {
		if l.renewedAt, err = l.set(ctx, expected); errors.Is(err, errTaken) {
			l.mayHold = false
			return 0, nil
		} else if err != nil {
			l.mayHold = expected != nil || !errors.Is(err, client.ErrDenied) && !errors.Is(err, client.ErrNotSent)
			return 0, err
		}
		value, err := keyspace.QueryValue(ctx, l.client, kv.Get(l.key))
		if err != nil || !bytes.Equal(value, l.holder) {
			return 0, err
		}
		if time.Now().Before(l.at(renewAt)) { // otherwise renew first: a slow response has used up too much of the TTL
			return uint64(l.client.Seen()), nil
		}
	}
}

var errTaken = errors.New("its key was deleted, has expired or has another holder")

// provesLoss reports whether an error means that somebody else may hold the lock already. A new set can replace a deleted one.
func provesLoss(err error) bool {
	return errors.Is(err, errTaken) || errors.Is(err, client.ErrNoShards)
}

// set stores l.holder in the lock's key with a fresh TTL, if the key has the expected value. It returns the time at which
// it sent the request.
func (l *lock) set(ctx context.Context, expected []byte) (sent time.Time, err error) {
	sent = time.Now()
	result, err := l.client.Propose(ctx, kv.CompareAndSetExpiring(l.key, expected, l.holder, int64(l.TTL)))
	if err != nil {
		return sent, err
	}
	set, err := kv.DecodeCompareAndSet(result)
	if err == nil && !set {
		err = errTaken
	}
	return sent, err
}

// renewal is the outcome of an attempt to renew the lock, or a notification that the lock is lost.
type renewal struct {
	sent time.Time
	err  error
}

// keepRenewing renews the lock periodically until ctx is done, and reports each outcome. A renewal that fails may be
// repeated, because it is idempotent.
func (l *lock) keepRenewing(ctx context.Context, next time.Time, report func(renewal)) {
	for clock.Sleep(ctx, time.Until(next)) {
		attempt, cancel := context.WithTimeout(ctx, l.TTL/100*renewAt)
		sent, err := l.set(attempt, l.holder)
		cancel()
		report(renewal{sent, err})
		next = sent.Add(l.TTL / 100 * renewAt)
		if err != nil {
			next = sent.Add(l.TTL / 50)
		}
	}
}

// watchKey reports the loss of the lock as soon as an operator or a rollback changes the key. If the servers do not
// support waiting queries, the next renewal detects the loss instead.
func (l *lock) watchKey(ctx context.Context, report func(renewal)) {
	if _, err := keyspace.QueryValue(ctx, l.client, kv.GetChanged(l.key, l.holder)); err == nil {
		report(renewal{err: errTaken})
	} else if provesLoss(err) {
		report(renewal{err: err})
	}
}

// release deletes the lock's key if this process still holds the lock. Call it only after the command's processes have ended.
func (l *lock) release() {
	if !l.mayHold {
		return
	}
	ctx, cancel := context.WithTimeout(context.Background(), min(l.Timeout, l.TTL))
	defer cancel()
	if _, err := l.client.Propose(ctx, kv.CompareAndDelete(l.key, l.holder)); err != nil && !provesLoss(err) {
		l.Warn(fmt.Errorf("cannot release the lock %q, so it expires after %v: %w", l.Name, l.TTL, err))
	}
}
