// Command adder is a client of the program "counter". It adds one to the counter of group 1 until SIGTERM, and prints each total.
// It fails if a call does, or if a total shows that a command was lost or repeated.
//
// Usage: adder CONFIG
package main

import (
	"context"
	"fmt"
	"log"
	"os"
	"os/signal"
	"syscall"
	"time"

	"github.com/vmihailenco/msgpack/v5"

	"github.com/oarlock/oarlock/client"
	"github.com/oarlock/oarlock/config"
)

func main() {
	stopped, stop := signal.NotifyContext(context.Background(), syscall.SIGTERM)
	defer stop()
	conf, err := config.Load(os.Args[1])
	if err != nil {
		log.Fatal(err)
	}
	cluster, err := client.New(client.Options{Addresses: conf.ClientAddresses(), Cluster: conf.Cluster})
	if err != nil {
		log.Fatal(err)
	}
	for total := 1; stopped.Err() == nil; total++ {
		if err := add(cluster, total); err != nil {
			log.Fatal(err)
		}
		fmt.Println(total)
		time.Sleep(2 * time.Millisecond) // Other tests need the processor too.
	}
}

func add(cluster *client.Client, total int) error {
	ctx, cancel := context.WithTimeout(context.Background(), 2*time.Minute)
	defer cancel()
	const one = 1 // in MessagePack too
	result, err := cluster.Propose(ctx, []byte{one})
	if err != nil {
		return err
	}
	var got []any
	if err := msgpack.Unmarshal(result, &got); err != nil {
		return err
	}
	if fmt.Sprint(got) != fmt.Sprint([]any{"", total}) {
		return fmt.Errorf("command %d has the result %v", total, got)
	}
	return nil
}
