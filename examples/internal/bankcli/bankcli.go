// Package bankcli is the command line that both versions of the bank in examples/upgrade share.
package bankcli

import (
	"cmp"
	"context"
	"fmt"
	"log"
	"os"
	"strconv"
	"time"

	"github.com/oarlock/oarlock"
	"github.com/oarlock/oarlock/client"
	"github.com/oarlock/oarlock/config"
)

// clusterFile takes the place of the list of members, if it exists.
const clusterFile = "cluster.toml"

// Main runs the command in os.Args: "node ID", "show", "load" (deposit until the file "stop" exists), or an
// operation for propose.
func Main(machine oarlock.StateMachine, propose func(ctx context.Context, c *client.Client, operation string) error) {
	if len(os.Args) < 2 {
		log.Fatal("usage: bank node ID | show | load | deposit | transfer")
	}
	if os.Args[1] == "node" {
		serve(machine, os.Args[len(os.Args)-1])
		return
	}
	c, err := client.New(clientOptions())
	must(err)
	ctx, cancel := context.WithTimeout(context.Background(), 10*time.Minute)
	defer cancel()
	switch os.Args[1] {
	case "show":
		text, err := c.Query(ctx, nil)
		must(err)
		fmt.Println(string(text))
	case "load":
		done := 0
		for ; !exists("stop"); done++ {
			must(propose(ctx, c, "deposit"))
		}
		fmt.Println(done)
	default:
		must(propose(ctx, c, os.Args[1]))
	}
	must(c.Close())
}

func serve(machine oarlock.StateMachine, word string) {
	id, err := strconv.ParseUint(word, 10, 64)
	must(err)
	node, err := start(oarlock.ServerID(id), machine)
	must(err)
	<-node.Done()
	must(node.Err())
}

func start(id oarlock.ServerID, machine oarlock.StateMachine) (*oarlock.Node, error) {
	if exists(clusterFile) {
		return oarlock.Open(clusterFile, id, machine)
	}
	return oarlock.Run(context.Background(), oarlock.Options{
		Cluster: "bank", ID: id, Dir: fmt.Sprint("data/", id), Machine: machine, SettingsFile: os.Getenv("BANK_SETTINGS"),
	}, members()...)
}

func clientOptions() client.Options {
	if exists(clusterFile) {
		conf, err := config.Load(clusterFile)
		must(err)
		return client.Options{Addresses: conf.ClientAddresses(), Cluster: conf.Cluster}
	}
	var o client.Options
	for _, m := range members() {
		o.Servers = append(o.Servers, m.Address)
	}
	return o
}

func members() []oarlock.Member {
	list, err := oarlock.ParseMembers(cmp.Or(os.Getenv("BANK_MEMBERS"), "1@127.0.0.1:4501,2@127.0.0.1:4502,3@127.0.0.1:4503"))
	must(err)
	return list
}

func exists(path string) bool {
	_, err := os.Stat(path)
	return err == nil
}

func must(err error) {
	if err != nil {
		log.Fatal(err)
	}
}
