// Command pod counts words that it receives over HTTP. You can deploy it with the manifests in deploy/kubernetes.
package main

import (
	"encoding/json"
	"errors"
	"flag"
	"log"
	"maps"
	"net/http"
	"os"
	"os/signal"
	"syscall"
	"time"

	"github.com/oarlock/oarlock"
)

type state struct{ Counts oarlock.Table[string, int] }

var words = oarlock.NewModel(&state{}, func(s *state, _ oarlock.Entry, word string) (int, error) {
	count, _ := s.Counts.Get(word)
	s.Counts.Put(word, count+1)
	return count + 1, nil
}).Named("words")

func main() {
	file := flag.String("config", "/etc/oarlock/cluster.toml", "the cluster's configuration file")
	id := flag.Uint64("id", 0, "this server's id; 0 in a pod")
	listen := flag.String("listen", ":8080", "address of the HTTP server")
	flag.Parse()
	// Open waits while the volume is empty and no cluster answers. Until it returns, SIGTERM simply ends the process.
	node, err := oarlock.Open(*file, oarlock.ServerID(*id), words.New())
	if err != nil {
		log.Fatal(err)
	}
	stop, failed := make(chan os.Signal, 1), make(chan error, 1)
	signal.Notify(stop, os.Interrupt, syscall.SIGTERM)
	go func() { failed <- http.ListenAndServe(*listen, http.TimeoutHandler(routes(node), 10*time.Second, "")) }()
	select {
	case <-stop:
	case err = <-failed:
	case <-node.Done():
		err = node.Err()
	}
	if err = errors.Join(err, node.Close()); err != nil { // Close transfers leadership.
		log.Fatal(err)
	}
}

func routes(node *oarlock.Node) http.Handler {
	mux := http.NewServeMux()
	mux.HandleFunc("POST /words/{word}", func(w http.ResponseWriter, r *http.Request) {
		count, err := words.Propose(r.Context(), node, r.PathValue("word"))
		respond(w, count, err)
	})
	mux.HandleFunc("GET /words", func(w http.ResponseWriter, r *http.Request) {
		var counts map[string]int
		err := words.Read(r.Context(), node, func(s *state) { counts = maps.Collect(s.Counts.All()) })
		respond(w, counts, err)
	})
	return mux
}

func respond(w http.ResponseWriter, value any, err error) {
	if err != nil {
		http.Error(w, err.Error(), http.StatusServiceUnavailable)
	} else if err := json.NewEncoder(w).Encode(value); err != nil {
		log.Print(err)
	}
}
