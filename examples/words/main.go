// Command words counts the words that are typed into it, on as many servers as cluster.toml names.
package main

import (
	"context"
	"flag"
	"fmt"
	"log"

	"github.com/oarlock/oarlock"
)

var words = oarlock.NewModel(map[string]int{}, func(counts map[string]int, _ oarlock.Entry, word string) (int, error) {
	counts[word]++
	return counts[word], nil
}).Named("words")

func main() {
	id := flag.Uint64("id", 1, "this server's id in cluster.toml")
	flag.Parse()
	node, err := oarlock.Open("cluster.toml", oarlock.ServerID(*id), words.New())
	if err != nil {
		log.Fatal(err)
	}
	word := ""
	for n, _ := fmt.Scan(&word); n == 1; n, _ = fmt.Scan(&word) {
		fmt.Println(words.Propose(context.Background(), node, word)) // the word's count, and an error or <nil>
	}
	fmt.Println(node.Close())
}
