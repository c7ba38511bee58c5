package oarlock

import (
	"context"
	"errors"
	"fmt"
	"net"
	"os"
	"path/filepath"
	"time"

	"github.com/oarlock/oarlock/config"
	"github.com/oarlock/oarlock/internal/wire"
)

// dialer connects to other servers as a client of theirs, with the certificate of this server, also after it was renewed.
func dialer(c *config.Config, m config.Member) (func(context.Context, string) (net.Conn, error), error) {
	dial, err := c.ClientDial(c.TLSFor(m))
	if err != nil || dial != nil {
		return dial, err
	}
	return func(ctx context.Context, address string) (net.Conn, error) {
		return new(net.Dialer).DialContext(ctx, "tcp", address)
	}, nil
}

// The pause between two attempts at a call that may succeed later.
const (
	pauseMin = 5 * time.Millisecond
	pauseMax = 200 * time.Millisecond
)

// patiently repeats a call that changes nothing until it succeeds, ctx ends, or its error is one that does not pass.
func patiently(ctx context.Context, call func() error) error {
	for pause := pauseMin; ; pause = min(2*pause, pauseMax) {
		err := call()
		if err == nil || !passes(err) {
			return err
		}
		timer := time.NewTimer(pause)
		select {
		case <-ctx.Done():
			timer.Stop()
			return fmt.Errorf("%w: %w", err, context.Cause(ctx))
		case <-timer.C:
		}
	}
}

// passes reports whether an error ends by itself, such as that of an election.
func passes(err error) bool {
	for _, e := range []error{wire.ErrNoLeader, wire.ErrNotLeader, wire.ErrBusy, wire.ErrBehind, wire.ErrNotReady} {
		if errors.Is(err, e) {
			return true
		}
	}
	return false
}

// hasStore reports whether the data directory holds a store, also one whose making was interrupted late.
func hasStore(o Options) (bool, error) {
	_, err := os.Lstat(filepath.Join(o.Dir, "log", "identity"))
	if errors.Is(err, os.ErrNotExist) {
		return false, nil
	}
	if err != nil {
		return false, fmt.Errorf("oarlock: %w", err)
	}
	return true, nil
}
