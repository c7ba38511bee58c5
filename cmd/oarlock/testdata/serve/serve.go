package main

import (
	"context"
	"log"
	"os"
	"os/signal"
	"strconv"
	"syscall"

	"github.com/oarlock/oarlock"
)

// serve runs the node that the command line names, until SIGTERM. Tests compile it together with a model's main.go.
func serve(machine oarlock.StateMachine) { serveWithKinds(machine, nil) }

func serveWithKinds(machine oarlock.StateMachine, kinds map[string]oarlock.Kind) {
	id, err := strconv.ParseUint(os.Args[3], 10, 64)
	if err != nil {
		log.Fatal(err)
	}
	ctx, stop := signal.NotifyContext(context.Background(), syscall.SIGTERM)
	defer stop()
	options, err := oarlock.Load(os.Args[2], oarlock.ServerID(id))
	if err != nil {
		log.Fatal(err)
	}
	options.Machine, options.Kinds = machine, kinds
	node, err := oarlock.Start(options)
	if err != nil {
		log.Fatal(err)
	}
	select {
	case <-node.Done():
		log.Fatal(node.Err())
	case <-ctx.Done():
	}
	if err := node.Close(); err != nil {
		log.Fatal(err)
	}
}
