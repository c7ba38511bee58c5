// Command shards counts the words that are typed into it, in 32 shards that spread over the servers of cluster.toml.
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

var words = oarlock.NewModel(map[string]int{}, func(counts map[string]int, _ oarlock.Entry, word string) (int, error) {
	counts[word]++
	return counts[word], nil
}).Named("words").Strict()

var distinct = oarlock.NewQuery(words, "distinct", func(counts map[string]int, _ struct{}) (int, error) {
	return len(counts), nil
})

var kinds = map[string]oarlock.Kind{
	"counts": {New: func(oarlock.GroupInfo) (oarlock.StateMachine, error) { return words.New(), nil }},
}

func main() {
	id := flag.Uint64("id", 1, "this server's id in cluster.toml")
	flag.Parse()
	node, err := start("cluster.toml", oarlock.ServerID(*id))
	if err == nil {
		err = errors.Join(count(context.Background(), node, os.Stdin, os.Stdout), node.Close())
	}
	if err != nil {
		log.Fatal(err)
	}
}

func start(file string, id oarlock.ServerID) (*oarlock.Node, error) {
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
