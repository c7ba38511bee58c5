package main

import (
	"context"
	"errors"
	"sync"
	"sync/atomic"
	"time"

	"github.com/oarlock/oarlock/client"
	"github.com/oarlock/oarlock/config"
)

// proposeFromOutside sends commands over TCP to the counter of another process, and returns the proposals per second.
func proposeFromOutside(c *config.Config, turn time.Duration, clients int) (_ float64, err error) {
	shared, err := client.New(client.Options{Addresses: c.ClientAddresses(), Cluster: c.Cluster})
	if err != nil {
		return 0, err
	}
	defer func() { err = errors.Join(err, shared.Close()) }()
	ctx, cancel := context.WithTimeout(context.Background(), turn+30*time.Second)
	defer cancel()
	if _, err := shared.Propose(ctx, incrementCommand); err != nil { // The first call opens the connection.
		return 0, err
	}
	load := &outsideLoad{client: shared}
	begin := time.Now()
	load.running.Add(clients)
	for range clients {
		load.submit()
	}
	time.Sleep(turn)
	load.stopping.Store(true)
	rate := float64(load.answered.Load()) / time.Since(begin).Seconds()
	ended := make(chan struct{})
	go func() {
		load.running.Wait()
		close(ended)
	}()
	select {
	case <-ended:
		return rate, load.failure
	case <-ctx.Done():
		return 0, errors.New("the counter does not answer proposals from an external client")
	}
}

// outsideLoad is a set of asynchronous clients. Each client proposes again when it receives a result.
type outsideLoad struct {
	client   *client.Client
	stopping atomic.Bool
	answered atomic.Uint64
	running  sync.WaitGroup
	failed   sync.Once
	failure  error
}

func (l *outsideLoad) submit() {
	if _, err := l.client.Submit(client.OpPropose, incrementCommand, l); err != nil {
		l.Complete(nil, err)
	}
}

// Complete implements client.Completion.
func (l *outsideLoad) Complete(_ []byte, err error) {
	if err != nil {
		l.failed.Do(func() { l.failure = err })
	}
	if err != nil || l.stopping.Load() {
		l.running.Done()
		return
	}
	l.answered.Add(1)
	l.submit()
}
