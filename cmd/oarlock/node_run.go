package main

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"os"

	"github.com/oarlock/oarlock/config"
	"github.com/oarlock/oarlock/internal/launch"
	"github.com/oarlock/oarlock/internal/node"
	"github.com/oarlock/oarlock/persistentlog"
	"github.com/oarlock/oarlock/server"
	"github.com/oarlock/oarlock/statemachine"
	"github.com/oarlock/oarlock/statemachine/kv"
)

// startMember starts one server of the key-value store.
func startMember(conf *config.Config, m config.Member, logger *slog.Logger) (*node.Node, error) {
	n, err := launch.Open(conf, m.ID, node.Options{
		Machine: kv.New(), Logger: logger,
		Renew: func() (statemachine.StateMachine, error) { return kv.New(), nil },
		Started: func(*server.Server) {
			say(os.Stdout, startedWordsMax, fmt.Sprintf("server %d of cluster %s at %s, data in %s", m.ID, conf.Cluster, m.Address, conf.DataDir(m)))
		},
	})
	if errors.Is(err, persistentlog.ErrNotFormatted) {
		err = notFormattedError(conf, m)
	}
	if err != nil {
		return nil, withCode(openCode(err), fmt.Errorf("server %d: %w", m.ID, err))
	}
	return n, nil
}

// stopError describes why a node has stopped by itself, and selects the exit status.
func stopError(n *node.Node) error {
	err := n.Err()
	var reopen *node.ReopenError
	if errors.As(err, &reopen) {
		return withCode(openCode(reopen.Err), fmt.Errorf("server %d: %w", n.ID(), reopen.Err))
	}
	return withCode(exitStorage, fmt.Errorf("server %d stopped itself: %w", n.ID(), err))
}

// runMembers runs servers until ctx is done or one of them stops by itself.
func runMembers(ctx context.Context, conf *config.Config, members []config.Member) (err error) {
	log, err := openLog(conf, os.Stderr)
	if err != nil {
		return err
	}
	config.OwnProcess()
	hangups, ignore := notifyHangups()
	defer ignore()
	var nodes []*node.Node
	defer func() {
		for _, n := range nodes {
			if closeErr := n.Close(); closeErr != nil && err == nil {
				err = fmt.Errorf("closing server %d: %w", n.ID(), closeErr)
			}
		}
	}()
	stopped := make(chan *node.Node, len(members))
	for _, m := range members {
		n, err := startMember(conf, m, log.Logger)
		if err != nil {
			return err
		}
		nodes = append(nodes, n)
		go func() {
			<-n.Done()
			stopped <- n
		}()
	}
	for {
		select {
		case <-ctx.Done():
			return nil
		case n := <-stopped:
			return stopError(n)
		case <-hangups:
			for _, n := range nodes {
				go n.CheckCertificates() // The file system of the TLS files may hang.
			}
			log.reload()
		}
	}
}
