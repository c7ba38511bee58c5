// Command shards counts the words that are typed into it, in 32 shards that spread over the servers of a list.
package main

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"io"
	"log"
	"os"

	"github.com/oarlock/oarlock"
)

type state struct{ Counts oarlock.Table[string, int] }

var words = oarlock.NewModel(&state{}, func(s *state, _ oarlock.Entry, word string) (int, error) {
	count, _ := s.Counts.Get(word)
	s.Counts.Put(word, count+1)
	return count + 1, nil
}).Named("words")

var distinct = oarlock.NewQuery(words, "distinct", func(s *state, _ struct{}) (int, error) {
	return s.Counts.Len(), nil
})

var kinds = map[string]oarlock.Kind{
	"counts": {New: func(oarlock.GroupInfo) (oarlock.StateMachine, error) { return words.New(), nil }},
}

func main() {
	id := flag.Uint64("id", 1, "this server's id")
	list := flag.String("members", "1@127.0.0.1:4501,2@127.0.0.1:4502,3@127.0.0.1:4503", "all servers")
	flag.Parse()
	node, err := start(context.Background(), oarlock.ServerID(*id), *list)
	if err == nil {
		err = errors.Join(count(context.Background(), node, os.Stdin, os.Stdout), node.Close())
	}
	if err != nil {
		log.Fatal(err)
	}
}

// start runs a server of the list. If the folder has a cluster.toml, that file describes the cluster instead.
func start(ctx context.Context, id oarlock.ServerID, list string) (*oarlock.Node, error) {
	if _, err := os.Stat("cluster.toml"); !errors.Is(err, os.ErrNotExist) {
		return startFromFile("cluster.toml", id)
	}
	members, err := oarlock.ParseMembers(list)
	if err != nil {
		return nil, err
	}
	return oarlock.Run(ctx, oarlock.Options{
		Cluster: "words", ID: id, Dir: fmt.Sprint("data/", id), Machine: words.New(), Kinds: kinds,
	}, members...)
}

func startFromFile(file string, id oarlock.ServerID) (*oarlock.Node, error) {
	o, err := oarlock.Load(file, id)
	if err != nil {
		return nil, err
	}
	o.Machine = words.New() // group 1 is on every server, and this program leaves it empty
	o.Kinds = kinds
	return oarlock.Start(o)
}

// count prints the count of each word that it reads, and at the end the number of distinct words.
func count(ctx context.Context, node *oarlock.Node, in io.Reader, out io.Writer) error {
	set, err := node.CreateShards(ctx, "words", oarlock.ShardOptions{Kind: "counts", Count: 32})
	if err != nil {
		return err
	}
	word := ""
	for n, _ := fmt.Fscan(in, &word); n == 1; n, _ = fmt.Fscan(in, &word) {
		times, err := words.Propose(ctx, set.For(word), word)
		if err != nil {
			return err
		}
		fmt.Fprintln(out, word, times)
	}
	total := 0
	for _, shard := range set.All() {
		n, err := distinct.Ask(ctx, shard, struct{}{})
		if err != nil {
			return err
		}
		total += n
	}
	_, err = fmt.Fprintln(out, total, "distinct words")
	return err
}
