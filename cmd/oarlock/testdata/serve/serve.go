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
func serve(machine oarlock.StateMachine) {
	id, err := strconv.ParseUint(os.Args[3], 10, 64)
	if err != nil {
		log.Fatal(err)
	}
	ctx, stop := signal.NotifyContext(context.Background(), syscall.SIGTERM)
	defer stop()
	node, err := oarlock.Open(os.Args[2], oarlock.ServerID(id), machine)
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
