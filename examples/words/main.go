// Command words counts the words that are typed into it, on all servers of a list.
package main

import (
	"bufio"
	"context"
	"flag"
	"fmt"
	"log"
	"os"
	"os/signal"
	"syscall"

	"github.com/oarlock/oarlock"
)

type state struct{ Counts oarlock.Table[string, int] }

type command struct{ Word string }

type result struct{ Count int }

var words = oarlock.NewModel(&state{}, func(s *state, _ oarlock.Entry, c command) (result, error) {
	count, _ := s.Counts.Get(c.Word)
	s.Counts.Put(c.Word, count+1)
	return result{Count: count + 1}, nil
}).Named("words")

func main() {
	run := oarlock.AddFlags(flag.CommandLine, "1@127.0.0.1:4501,2@127.0.0.1:4502,3@127.0.0.1:4503")
	flag.Parse()
	running, stop := signal.NotifyContext(context.Background(), syscall.SIGINT, syscall.SIGTERM)
	defer stop()
	node, err := run(running, oarlock.Options{Cluster: "words", Machine: words.New()})
	if err != nil {
		log.Fatal(err)
	}
	go func() {
		for lines := bufio.NewScanner(os.Stdin); lines.Scan(); {
			r, err := words.Propose(running, node, command{Word: lines.Text()})
			fmt.Println(r.Count, err)
		}
	}()
	select {
	case <-running.Done():
		fmt.Println(node.Close())
	case <-node.Done():
		log.Fatal(node.Err())
	}
}
