// Command words counts the words that are typed into it, on all servers of a list.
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
	state   struct{ Counts oarlock.Table[string, int] }
	command struct{ Word string }
	result  struct{ Count int }
)

var words = oarlock.NewModel(&state{}, func(s *state, _ oarlock.Entry, c command) (result, error) {
	count, _ := s.Counts.Get(c.Word)
	s.Counts.Put(c.Word, count+1)
	return result{Count: count + 1}, nil
}).Named("words")

func main() {
	id := flag.Uint64("id", 1, "this server's id")
	list := flag.String("members", "1@127.0.0.1:4501,2@127.0.0.1:4502,3@127.0.0.1:4503", "all servers")
	settings := flag.String("settings", "", "the operator's file, for TLS, metrics, a restore and more")
	flag.Parse()
	members, err := oarlock.ParseMembers(*list)
	if err != nil {
		log.Fatal(err)
	}
	running, stop := signal.NotifyContext(context.Background(), syscall.SIGINT, syscall.SIGTERM)
	defer stop()
	o := oarlock.Options{Cluster: "words", ID: oarlock.ServerID(*id), Dir: fmt.Sprint("data/", *id), Machine: words.New()}
	o.SettingsFile = *settings
	node, err := oarlock.Run(running, o, members...)
	if err != nil {
		log.Fatal(err)
	}
	go func() {
		word := ""
		for n, _ := fmt.Scan(&word); n == 1; n, _ = fmt.Scan(&word) {
			r, err := words.Propose(running, node, command{Word: word})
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
