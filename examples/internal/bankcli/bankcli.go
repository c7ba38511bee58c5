// Package bankcli is the command line that both versions of the bank in examples/upgrade share.
package bankcli

import (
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
	conf, err := config.Load("cluster.toml")
	must(err)
	c, err := client.New(client.Options{Addresses: conf.ClientAddresses(), Cluster: conf.Cluster})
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
	node, err := oarlock.Open("cluster.toml", oarlock.ServerID(id), machine)
	must(err)
	<-node.Done()
	must(node.Err())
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
