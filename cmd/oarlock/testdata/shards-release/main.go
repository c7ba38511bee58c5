// Command shards-release runs a server with the groups 1, 2 and 3 and the kind "kv" until it is interrupted. A test builds
// it with the code of each release that has shards. Usage: shards-release node CONFIG ID.
package main

import (
	"context"
	"errors"
	"log"
	"os"
	"os/signal"
	"strconv"
	"syscall"

	"github.com/oarlock/oarlock"
	"github.com/oarlock/oarlock/statemachine/kv"
)

func check(err error) {
	if err != nil {
		log.Fatal(err)
	}
}

func main() {
	ctx, stop := signal.NotifyContext(context.Background(), syscall.SIGTERM)
	defer stop()
	id, err := strconv.Atoi(os.Args[3])
	check(err)
	o, err := oarlock.Load(os.Args[2], oarlock.ServerID(id))
	check(err)
	o.Machine = kv.New()
	o.Kinds = map[string]oarlock.Kind{"kv": {New: func(oarlock.GroupInfo) (oarlock.StateMachine, error) { return kv.New(), nil }}}
	o.OpenGroups = func(open func(uint64, oarlock.StateMachine, ...oarlock.ServerID) error) error {
		return errors.Join(open(2, kv.New(), 1, 2, 3), open(3, kv.New(), 1, 2, 3))
	}
	node, err := oarlock.Start(o)
	check(err)
	<-ctx.Done()
	check(node.Close())
}
