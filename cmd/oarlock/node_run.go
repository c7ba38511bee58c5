package main

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"os"
	"sync"

	"github.com/oarlock/oarlock/config"
	"github.com/oarlock/oarlock/persistentlog"
	"github.com/oarlock/oarlock/server"
	"github.com/oarlock/oarlock/statemachine/kv"
)

// runningServer is one server of this process. It is opened again when its store is to be repaired.
type runningServer struct {
	conf   *config.Config
	member config.Member
	logger *slog.Logger

	mu     sync.Mutex
	now    *config.Server // nil while it is opened again
	closed bool
}

// open starts the server.
func (r *runningServer) open() error {
	s, err := r.conf.OpenServer(r.member.ID, kv.New(), r.logger)
	if errors.Is(err, persistentlog.ErrNotFormatted) {
		err = notFormatted(r.conf, r.member)
	}
	if err != nil {
		return withCode(openCode(err), fmt.Errorf("server %d: %w", r.member.ID, err))
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.closed {
		return s.Close()
	}
	r.now = s
	say(os.Stdout, startedWordsMax, fmt.Sprintf("server %d of cluster %s at %s, data in %s",
		r.member.ID, r.conf.Cluster, r.member.Address, r.conf.DataDir(r.member)))
	return nil
}

// current returns the server, or nil while it is opened again.
func (r *runningServer) current() *config.Server {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.now
}

// close ends the server.
func (r *runningServer) close() error {
	r.mu.Lock()
	s := r.now
	r.now, r.closed = nil, true
	r.mu.Unlock()
	if s == nil {
		return nil
	}
	return s.Close()
}

// run returns nil when the server was closed, and otherwise the error for which it stopped itself. With log.repair, a
// server with a damaged store is opened again, which repairs it.
func (r *runningServer) run() error {
	for {
		s := r.current()
		if s == nil {
			return nil
		}
		select {
		case <-s.Damaged():
		case <-s.Done():
			err := s.Err()
			if errors.Is(err, server.ErrClosed) {
				return nil
			}
			if !r.conf.Log.Repair || !errors.Is(err, persistentlog.ErrDamaged) {
				return withCode(exitStorage, fmt.Errorf("server %d stopped itself: %w", r.member.ID, err))
			}
		}
		r.logger.Warn("reopening the server to repair its store", config.ComponentKey, "server", "server", uint64(r.member.ID))
		r.mu.Lock()
		r.now = nil
		r.mu.Unlock()
		if err := s.Close(); errors.Is(err, server.ErrStuck) {
			return fmt.Errorf("closing server %d: %w", r.member.ID, err)
		} else if err != nil { // the damage, in most cases
			r.logger.Warn("the server was closed with an error",
				config.ComponentKey, "server", "server", uint64(r.member.ID), "error", err)
		}
		if err := r.open(); err != nil {
			return err
		}
	}
}

// runMembers runs servers until ctx ends or one of them stops itself.
func runMembers(ctx context.Context, conf *config.Config, members []config.Member) (err error) {
	log, err := openLog(conf, os.Stderr)
	if err != nil {
		return err
	}
	config.OwnProcess()
	hangups, ignore := hangupSignals()
	defer ignore()
	var servers []*runningServer
	defer func() {
		for _, s := range servers {
			if e := s.close(); e != nil && err == nil {
				err = fmt.Errorf("closing server %d: %w", s.member.ID, e)
			}
		}
	}()
	failed := make(chan error, len(members))
	for _, m := range members {
		s := &runningServer{conf: conf, member: m, logger: log.Logger}
		if err := s.open(); err != nil {
			return err
		}
		servers = append(servers, s)
		go func() {
			if err := s.run(); err != nil {
				failed <- err
			}
		}()
	}
	for {
		select {
		case <-ctx.Done():
			return nil
		case err := <-failed:
			return err
		case <-hangups:
			lookAtCertificates(servers)
			log.reload()
		}
	}
}
