package oarlock_test

import (
	"context"
	"errors"
	"fmt"
	"log"
	"log/slog"
	"os"
	"path/filepath"

	"github.com/oarlock/oarlock"
	"github.com/oarlock/oarlock/config"
)

// A single server is already a cluster. Other servers can Join it later.
func Example() {
	dir, err := os.MkdirTemp("", "oarlock-example-")
	if err != nil {
		log.Fatal(err)
	}
	defer os.RemoveAll(dir) //nolint:errcheck // a temporary folder

	counts := oarlock.NewModel(map[string]int{}, func(counts map[string]int, _ oarlock.Entry, word string) (int, error) {
		if word == "" {
			return 0, errors.New("no word")
		}
		counts[word]++
		return counts[word], nil
	}).Named("words")
	node, err := oarlock.Create(oarlock.Options{
		Cluster: "words of the example", ID: 1, Dir: dir, Address: "127.0.0.1:17411", Machine: counts.New(),
		Logger: slog.New(slog.DiscardHandler),
	})
	if err != nil {
		log.Fatal(err)
	}
	ctx := context.Background()
	for _, word := range []string{"hello", "hello", ""} {
		count, err := counts.Propose(ctx, node, word)
		fmt.Printf("%q %d %v\n", word, count, err)
	}
	err = counts.Read(ctx, node, func(counts map[string]int) { fmt.Println("different words:", len(counts)) })
	fmt.Println(err, node.Close())
	// Output:
	// "hello" 1 <nil>
	// "hello" 2 <nil>
	// "" 0 no word
	// different words: 1
	// <nil> <nil>
}

// `oarlock init` normally writes the cluster file. In this example, the file describes one server.
func ExampleOpen() {
	dir, err := os.MkdirTemp("", "oarlock-example-")
	if err != nil {
		log.Fatal(err)
	}
	defer os.RemoveAll(dir) //nolint:errcheck // a temporary folder
	file := filepath.Join(dir, "cluster.toml")
	if err := initialize(file, dir); err != nil {
		log.Fatal(err)
	}

	total := oarlock.NewModel(&struct{ Sum int }{}, func(t *struct{ Sum int }, _ oarlock.Entry, n int) (int, error) {
		t.Sum += n
		return t.Sum, nil
	}).Named("total")
	node, err := oarlock.Open(file, 1, total.New())
	if err != nil {
		log.Fatal(err)
	}
	defer node.Close() //nolint:errcheck // the process ends
	fmt.Println(total.Propose(context.Background(), node, 40))
	fmt.Println(total.Propose(context.Background(), node, 2))
	// Output:
	// 40 <nil>
	// 42 <nil>
}

// initialize does what `oarlock init` does.
func initialize(file, dir string) error {
	c, err := config.Generate(1, filepath.Join(dir, "data"), 17421)
	if err != nil {
		return err
	}
	return errors.Join(os.Mkdir(filepath.Join(dir, "data"), 0o700), c.Write(file), c.Format(1))
}
