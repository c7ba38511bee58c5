// Command sessions runs three servers of a session store, and rolls out a release that moves its map into tables.
package main

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"io"
	"log"
	"log/slog"
	"os"
	"path/filepath"
	"sync/atomic"
	"time"

	"github.com/oarlock/oarlock"
	"github.com/oarlock/oarlock/client"
)

func main() {
	port := flag.Int("port", 4501, "the first of three ports")
	flag.Parse()
	dir, err := os.MkdirTemp("", "sessions")
	if err != nil {
		log.Fatal(err)
	}
	if err := errors.Join(run(os.Stdout, dir, *port), os.RemoveAll(dir)); err != nil {
		log.Fatal(err)
	}
}

type cluster struct {
	dir     string
	members []oarlock.Member
	nodes   [3]*oarlock.Node
}

// rollOut starts a release on one server after the other. Server 3 keeps its rows on disk.
func (c *cluster) rollOut(ctx context.Context, release func() oarlock.StateMachine) (err error) {
	for i, old := range c.nodes {
		o := oarlock.Options{
			Cluster: "sessions", ID: c.members[i].ID, Dir: filepath.Join(c.dir, fmt.Sprint(i+1)), Machine: release(),
			Logger: slog.New(slog.DiscardHandler),
		}
		if o.ID == 3 {
			o.Settings = map[string]string{"tables.storage": "disk"}
		}
		if old != nil {
			if err := old.Close(); err != nil {
				return err
			}
		}
		c.nodes[i], err = oarlock.Run(ctx, o, c.members...)
		if err == nil && old != nil {
			err = c.nodes[i].WaitReady(ctx)
		}
		if err != nil {
			return err
		}
	}
	return nil
}

func (c *cluster) close() (err error) {
	for _, node := range c.nodes {
		if node != nil {
			err = errors.Join(err, node.Close())
		}
	}
	return err
}

func run(out io.Writer, dir string, port int) (err error) {
	ctx, cancel := context.WithTimeout(context.Background(), 4*time.Minute)
	defer cancel()
	c := cluster{dir: dir}
	addresses := map[oarlock.ServerID]string{}
	for i := range c.nodes {
		id := oarlock.ServerID(i + 1)
		addresses[id] = fmt.Sprint("127.0.0.1:", port+i)
		c.members = append(c.members, oarlock.Member{ID: id, Address: addresses[id]})
	}
	defer func() { err = errors.Join(err, c.close()) }()
	if err := c.rollOut(ctx, first.New); err != nil {
		return err
	}
	caller, err := client.New(client.Options{Addresses: addresses})
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, caller.Close()) }()

	logins := 0
	logInUntil := func(done func() bool) (err error) {
		for ; err == nil && !done(); logins++ {
			_, err = logIn.Propose(ctx, caller, login{Token: fmt.Sprint("token-", logins), User: "ada", Lifetime: time.Hour})
		}
		return err
	}
	if err := logInUntil(func() bool { return logins > 2*batchRows }); err != nil {
		return err
	}
	var moved atomic.Bool
	served := make(chan error)
	go func() { served <- logInUntil(moved.Load) }()
	if err = c.rollOut(ctx, second.New); err == nil {
		err = second.Wait(ctx, c.nodes[2], func(s *state) bool { return len(s.Users) == 0 })
	}
	moved.Store(true)
	if err := errors.Join(err, <-served); err != nil {
		return err
	}
	tokens, err := tokensOf.Ask(ctx, caller, "ada")
	if err != nil {
		return err
	}
	_, err = fmt.Fprintf(out, "the map is empty, and the tables have %d of %d sessions\n", len(tokens), logins)
	return err
}
