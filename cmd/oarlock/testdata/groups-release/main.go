// Command groups-release runs a server with the groups 1, 2 and 3 until it is interrupted. A test builds it with the code
// of release 0.2.0. Usage: groups-release node CONFIG ID.
package main

import (
	"context"
	"log"
	"os"
	"os/signal"
	"strconv"
	"syscall"

	"github.com/oarlock/oarlock/config"
	"github.com/oarlock/oarlock/raft"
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
	conf, err := config.Load(os.Args[2])
	check(err)
	id, err := strconv.Atoi(os.Args[3])
	check(err)
	s, err := conf.OpenServer(raft.ServerID(id), kv.New(), nil)
	check(err)
	for group := raft.GroupID(2); group <= 3; group++ {
		o, err := conf.GroupOptions(s.Member, config.Group{ID: group, StateMachine: kv.New(), Founders: []raft.ServerID{1, 2, 3}})
		check(err)
		check(s.OpenGroup(o))
	}
	<-ctx.Done()
	check(s.Close())
}
