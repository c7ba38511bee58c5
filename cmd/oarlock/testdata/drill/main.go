// Command drill is the Model application of the drill. It appends each command to its state, and returns the length.
//
// Usage: drill node CONFIG ID
package main

import (
	"context"
	"log"
	"os"
	"os/signal"
	"strconv"
	"strings"
	"syscall"

	"github.com/oarlock/oarlock"
)

type state struct {
	Words  []string
	Length int
}

func apply(s *state, _ oarlock.Entry, word string) (int, error) {
	s.Words, s.Length = append(s.Words, word), s.Length+len(word)
	return s.Length, nil
}

func main() {
	model := oarlock.NewModel(&state{}, apply).Named("drill")
	model.Query = func(s *state, _ []byte) ([]byte, error) { return []byte(strings.Join(s.Words, "")), nil }
	id, err := strconv.ParseUint(os.Args[3], 10, 64)
	if err != nil {
		log.Fatal(err)
	}
	ctx, stop := signal.NotifyContext(context.Background(), syscall.SIGTERM)
	defer stop()
	node, err := oarlock.Open(os.Args[2], oarlock.ServerID(id), model.New())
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
