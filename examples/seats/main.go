// Command seats is an HTTP service that books seats. Every server accepts every request.
package main

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"log"
	"net/http"
	"os"
	"os/signal"
	"syscall"
	"time"

	"github.com/oarlock/oarlock"
)

func main() {
	run := oarlock.AddFlags(flag.CommandLine, "1@127.0.0.1:4501,2@127.0.0.1:4502,3@127.0.0.1:4503")
	address := flag.String("http", "127.0.0.1:8001", "address of the HTTP service")
	flag.Parse()
	node, err := run(context.Background(), oarlock.Options{Cluster: "seats", Machine: seats.New()})
	if err != nil {
		log.Fatal(err)
	}
	s := service{node}
	mux := http.NewServeMux()
	mux.HandleFunc("PUT /{seat}/{guest}", s.put)
	mux.HandleFunc("GET /{seat}", s.get)
	go func() { log.Fatal(http.ListenAndServe(*address, mux)) }()
	stop := make(chan os.Signal, 1)
	signal.Notify(stop, os.Interrupt, syscall.SIGTERM)
	select {
	case <-stop:
	case <-node.Done(): // The node stops if it cannot join, or if its disk or its state machine fails.
		log.Fatal(node.Err())
	}
	if err := node.Close(); err != nil { // Close transfers leadership.
		log.Fatal(err)
	}
}

type service struct{ node *oarlock.Node }

func (s service) put(w http.ResponseWriter, r *http.Request) {
	ctx, cancel := context.WithTimeout(r.Context(), 10*time.Second)
	defer cancel()
	booked, err := seats.Propose(ctx, s.node, booking{Seat: r.PathValue("seat"), Guest: r.PathValue("guest")})
	var refused *oarlock.Refused
	switch {
	case err == nil:
		fmt.Fprintln(w, "booked seats:", booked)
	case errors.As(err, &refused): // book has failed, and has changed nothing.
		http.Error(w, refused.Reason, http.StatusConflict)
	case oarlock.NotApplied(err): // The command was not executed, and never will be.
		http.Error(w, err.Error(), http.StatusServiceUnavailable)
	default: // The command may have been executed, or may be executed later.
		http.Error(w, err.Error(), http.StatusGatewayTimeout)
	}
}

func (s service) get(w http.ResponseWriter, r *http.Request) {
	ctx, cancel := context.WithTimeout(r.Context(), 10*time.Second)
	defer cancel()
	guest, err := oarlock.Read(ctx, seats, s.node, func(h *hall) (string, error) {
		guest, _ := h.Guests.Get(r.PathValue("seat"))
		return guest, nil
	})
	if err != nil {
		http.Error(w, err.Error(), http.StatusServiceUnavailable)
		return
	}
	fmt.Fprintln(w, guest)
}
