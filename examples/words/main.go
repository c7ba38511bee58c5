// Command words counts the words that are typed into it, on as many servers as cluster.toml names.
package main

import (
	"context"
	"flag"
	"fmt"
	"log"
	"os/signal"
	"syscall"

	"github.com/oarlock/oarlock"
)

type (
	state   struct{ Counts map[string]int }
	command struct{ Word string }
	result  struct{ Count int }
)

var words = oarlock.NewModel(&state{Counts: map[string]int{}}, func(s *state, _ oarlock.Entry, c command) (result, error) {
	s.Counts[c.Word]++
	return result{Count: s.Counts[c.Word]}, nil
}).Named("words").Strict()

func main() {
	id := flag.Uint64("id", 1, "this server's id in cluster.toml")
	flag.Parse()
	node, err := oarlock.Open("cluster.toml", oarlock.ServerID(*id), words.New())
	if err != nil {
		log.Fatal(err)
	}
	running, stop := signal.NotifyContext(context.Background(), syscall.SIGINT, syscall.SIGTERM)
	go func() {
		defer stop()
		word := ""
		for n, _ := fmt.Scan(&word); n == 1; n, _ = fmt.Scan(&word) {
			r, err := words.Propose(running, node, command{Word: word})
			fmt.Println(r.Count, err)
		}
	}()
	<-running.Done()
	fmt.Println(node.Close())
}
