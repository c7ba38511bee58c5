// Command coordinator is a replicated service with locks, watches and an outbox that the leader delivers.
package main

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"flag"
	"fmt"
	"log"
	"net/http"
	"os"
	"time"

	"github.com/oarlock/oarlock"
)

func main() {
	id := flag.Uint64("id", 1, "this server's id")
	list := flag.String("members", "1@127.0.0.1:4501,2@127.0.0.1:4502,3@127.0.0.1:4503", "all servers")
	address := flag.String("http", "127.0.0.1:8001", "address of the HTTP service")
	hook := flag.String("hook", "", "URL that receives every change; without it, changes stay in the outbox")
	flag.Parse()
	node, err := start(context.Background(), oarlock.ServerID(*id), *list)
	if err != nil {
		log.Fatal(err)
	}
	mux := http.NewServeMux()
	handle(mux, "acquire", func(ctx context.Context, l lease) (lock, error) { return awaitLock(ctx, node, l) })
	handle(mux, "release", func(ctx context.Context, l lock) (struct{}, error) { return release.Propose(ctx, node, l) })
	handle(mux, "put", func(ctx context.Context, c change) (change, error) { return put.Propose(ctx, node, c) })
	handle(mux, "watch", func(ctx context.Context, c cursor) (change, error) { return watch.Ask(ctx, node, c) })
	go func() { log.Fatal(http.ListenAndServe(*address, mux)) }()
	log.Fatal(node.WhileLeader(context.Background(), func(ctx context.Context, term uint64) error {
		for *hook != "" && ctx.Err() == nil {
			if err := deliver(ctx, node, fmt.Sprintf("%s?term=%d", *hook, term)); err != nil && ctx.Err() == nil {
				log.Print("cannot deliver: ", err)
				time.Sleep(time.Second)
			}
		}
		<-ctx.Done()
		return nil
	}))
}

// start runs a server of the list. If the folder has a cluster.toml, that file describes the cluster instead.
func start(ctx context.Context, id oarlock.ServerID, list string) (*oarlock.Node, error) {
	if _, err := os.Stat("cluster.toml"); !errors.Is(err, os.ErrNotExist) {
		return oarlock.Open("cluster.toml", id, service.New())
	}
	members, err := oarlock.ParseMembers(list)
	if err != nil {
		return nil, err
	}
	o := oarlock.Options{Cluster: "coordinator", ID: id, Dir: fmt.Sprint("data/", id), Machine: service.New()}
	return oarlock.Run(ctx, o, members...)
}

func awaitLock(ctx context.Context, node *oarlock.Node, l lease) (lock, error) {
	free := func(s *state) bool {
		_, held := s.Locks.Get(l.Name)
		return !held
	}
	for {
		if held, err := acquire.Propose(ctx, node, l); !errors.Is(err, errHeld) {
			return held, err
		}
		if err := service.Wait(ctx, node, free, "lock/"+l.Name); err != nil {
			return lock{}, err
		}
	}
}

// deliver posts the oldest change of the outbox. The next leader may post it again, so the receiver must detect
// duplicates by the change's Number.
func deliver(ctx context.Context, node *oarlock.Node, url string) error {
	var next change
	if err := service.Wait(ctx, node, func(s *state) bool {
		for _, next = range s.Outbox.All() {
			return true
		}
		return false
	}, "outbox"); err != nil {
		return err
	}
	body, _ := json.Marshal(next) // Encoding strings and numbers cannot fail.
	response, err := (&http.Client{Timeout: 10 * time.Second}).Post(url, "application/json", bytes.NewReader(body))
	if err != nil {
		return err
	}
	if err := response.Body.Close(); err != nil || response.StatusCode/100 != 2 {
		return errors.Join(fmt.Errorf("%s answered %s", url, response.Status), err)
	}
	_, err = delivered.Propose(ctx, node, next.Number)
	return err
}

// handle serves a call whose argument and result are JSON.
func handle[A, R any](mux *http.ServeMux, name string, call func(context.Context, A) (R, error)) {
	mux.HandleFunc("POST /"+name, func(w http.ResponseWriter, r *http.Request) {
		var argument A
		if err := json.NewDecoder(r.Body).Decode(&argument); err != nil {
			http.Error(w, err.Error(), http.StatusBadRequest)
		} else if result, err := call(r.Context(), argument); errors.Is(err, errLost) {
			http.Error(w, err.Error(), http.StatusConflict)
		} else if err != nil { // The outcome is unknown: the command may have been executed.
			http.Error(w, err.Error(), http.StatusServiceUnavailable)
		} else if err := json.NewEncoder(w).Encode(result); err != nil {
			log.Print(err)
		}
	})
}
