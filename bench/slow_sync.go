package main

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"time"

	"github.com/oarlock/oarlock/config"
	member "github.com/oarlock/oarlock/internal/node"
	"github.com/oarlock/oarlock/persistentlog"
	"github.com/oarlock/oarlock/persistentlog/seglog"
	"github.com/oarlock/oarlock/raft"
)

// slowSystem is a three-node cluster with delayed log writes. It uses internal/node directly, because the root package
// cannot wrap the log.
type slowSystem struct {
	nodes  []*member.Node
	leader *member.Node
	timers []*exactTimer
}

// slowLog adds a fixed time to each save.
type slowLog struct {
	*seglog.Log
	timer *exactTimer
	delay time.Duration
}

func (l slowLog) Save(updates []persistentlog.Update) error {
	return errors.Join(l.timer.sleep(l.delay), l.Log.Save(updates))
}

func startSlowNodes(dir string, o startOptions) (_ System, err error) {
	c, err := newConfig(dir, func(*config.Config) {})
	if err != nil {
		return nil, err
	}
	s := new(slowSystem)
	defer func() {
		if err != nil {
			err = errors.Join(err, s.Close())
		}
	}()
	for _, m := range c.Members {
		if err := s.start(c, m.ID, o); err != nil {
			return nil, fmt.Errorf("server %d: %w", m.ID, err)
		}
	}
	if s.leader, err = awaitLeader(s.nodes); err != nil {
		return nil, err
	}
	return s, s.Propose([]byte("first"))
}

func (s *slowSystem) start(c *config.Config, id raft.ServerID, o startOptions) error {
	timer, err := newExactTimer()
	if err != nil {
		return err
	}
	s.timers = append(s.timers, timer)
	spec, err := c.InternalSpec(id)
	if err := errors.Join(err, c.Format(id)); err != nil {
		return err
	}
	driver := spec.Log.Drivers[config.LogSegments]
	open := driver.Open
	driver.Open = func(dir string, logger *slog.Logger) (persistentlog.PersistentLog, error) {
		log, err := open(dir, logger)
		return slowLog{log.(*seglog.Log), timer, o.SlowSync}, err
	}
	spec.Log.Drivers[config.LogSegments] = driver
	n, err := member.Start(spec, member.Options{Machine: newTallyMachine(o)})
	if err == nil {
		s.nodes = append(s.nodes, n)
	}
	return err
}

func (s *slowSystem) Propose(command []byte) error {
	_, err := s.leader.Propose(context.Background(), command)
	return err
}

func (s *slowSystem) Query() error {
	_, err := s.leader.Query(context.Background(), nil)
	return err
}

func (s *slowSystem) Retries() uint64 { return 0 }

func (s *slowSystem) Close() (err error) {
	for _, n := range s.nodes {
		err = errors.Join(err, n.Err(), n.Close())
	}
	for _, t := range s.timers {
		err = errors.Join(err, t.Close())
	}
	return err
}
