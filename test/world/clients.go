//go:build linux

package world

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/oarlock/oarlock"
	"github.com/oarlock/oarlock/client"
	"github.com/oarlock/oarlock/config"
	"github.com/oarlock/oarlock/feed"
	"github.com/oarlock/oarlock/raft"
)

// connection is one client of a cluster.
type connection struct {
	w      *world
	root   *client.Client
	set    *client.Shards   // nil without shards
	groups []*client.Client // a client for each group, in the order of world.ledgers
	knew   []string         // the servers' addresses when the client was created
}

// state holds the test value of each group, in the order of world.ledgers.
type state []string

// unknown is the placeholder in a state for a group whose value is not known or must not be checked.
const unknown = "?"

// asClient calls f in the clients' virtual process, with a context that times out after limit.
func (w *world) asClient(limit time.Duration, f func(context.Context) error) (err error) {
	w.service.process.Do(func() {
		ctx, cancel := context.WithTimeout(context.Background(), limit)
		defer cancel()
		err = f(ctx)
	})
	return err
}

// newClient returns a client for the servers in c's configuration. With TLS, name selects the client's credentials, and
// so its rights. Call it in the clients' process.
func (w *world) newClient(c *cluster, name string, adjust ...func(*client.Options)) *client.Client {
	o := client.Options{Cluster: c.id, Addresses: map[raft.ServerID]string{}}
	for _, s := range c.servers {
		o.Addresses[s.id] = s.address()
	}
	if w.secret {
		o.Secret = w.token(name)
	} else if w.tls {
		var err error
		o.Dial, err = config.ClientDial(w.authority.files(name))
		w.own(err)
	}
	for _, f := range adjust {
		f(&o)
	}
	root, err := client.New(o)
	w.own(err)
	return root
}

// connect is like newClient, but opens all groups.
func (w *world) connect(c *cluster, name string, adjust ...func(*client.Options)) (*connection, error) {
	k := &connection{w: w, knew: c.addresses()}
	return k, w.asClient(w.callMax(), func(ctx context.Context) (err error) {
		k.root = w.newClient(c, name, adjust...)
		k.groups = []*client.Client{k.root}
		for group := 2; group <= w.groups; group++ {
			k.groups = append(k.groups, k.root.Group(raft.GroupID(group)))
		}
		if !hasShards(w.shape) {
			return nil
		}
		if k.set, err = k.root.Shards(ctx, setName); err != nil {
			return errors.Join(err, k.root.Close())
		}
		for _, shard := range k.set.All() {
			k.groups = append(k.groups, shard)
		}
		return nil
	})
}

func (w *world) mustConnect(c *cluster, name string, adjust ...func(*client.Options)) (k *connection) {
	w.require(w.eventually(func() (err error) {
		w.requireRunning(c.servers...)
		k, err = w.connect(c, name, adjust...)
		return err
	}), ruleProgress, "a new client cannot open the shard set")
	return k
}

func (k *connection) close() {
	// Ignore the error: sessions that the client cannot close will expire.
	_ = k.w.asClient(k.w.callMax(), func(context.Context) error { return k.root.Close() })
}

// read returns the value of every group. If it returns an error, the groups that failed have the value unknown.
func (k *connection) read(limit time.Duration) (s state, failed error) {
	for i, group := range k.groups {
		s = append(s, unknown)
		if err := k.w.asClient(limit, func(ctx context.Context) error {
			value, err := k.w.service.read(ctx, group)
			if err == nil {
				s[i] = value
			}
			return err
		}); err != nil {
			failed = errors.Join(failed, fmt.Errorf("%s: %w", k.w.ledgers[i].name, err))
		}
	}
	return s, failed
}

// readCluster reads the state with a new client.
func (w *world) readCluster(c *cluster) (s state) {
	k := w.mustConnect(c, serviceName)
	defer k.close()
	w.require(w.eventually(func() (err error) {
		w.requireRunning(c.servers...)
		s, err = k.read(w.callMax())
		return err
	}), ruleProgress, "a new client cannot read")
	return s
}

// observe requires that each group had its value in s at some time between from and to, and records those values in the ledgers.
func (w *world) observe(s state, from, to moment, what string) {
	w.require(w.explain(s, from, to), ruleLedger, what)
	for i, value := range s {
		if value != unknown {
			w.own(w.ledgers[i].eraAt(to).observe(value, from, to, w.Elapsed()))
		}
	}
}

func (w *world) explain(s state, from, to moment) error {
	for i, value := range s {
		if err := w.ledgers[i].eraAt(to).explain(value, from, to); err != nil && value != unknown {
			return fmt.Errorf("%s: %w", w.ledgers[i].name, err)
		}
	}
	return nil
}

// requirePastState requires that each value in s is one that its group had at some time during the run.
func (w *world) requirePastState(s state, what string) {
	for i, value := range s {
		if !slices.ContainsFunc(w.ledgers[i].eras, func(e *era) bool { return e.explain(value, 0, w.Elapsed()) == nil }) {
			w.fail(ruleLedger, what, fmt.Errorf("%s: %w", w.ledgers[i].name, w.ledgers[i].current().explain(value, 0, w.Elapsed())))
		}
	}
}

// beginEras records that the groups' values were replaced by those in s, by starting a new era in each ledger. It skips
// unknown values.
func (w *world) beginEras(s state) {
	for i, value := range s {
		if value != unknown {
			w.ledgers[i].eras = append(w.ledgers[i].eras, newEra(w.Elapsed(), value))
		}
	}
}

func wordNumber(n int) string { return fmt.Sprintf("%*d", wordBytes, n) }

// write appends a unique word to a group's value, and checks the outcome against the history in l. It returns the error
// of the call.
func (w *world) write(ctx context.Context, l *ledger, to caller) (*write, error) {
	w.words++
	e := l.current()
	call := e.begin(wordNumber(w.words), w.Elapsed())
	length, index, err := w.service.add(ctx, to, call.word)
	var contradiction error
	switch {
	case err == nil:
		w.result.Writes++
		call.index, contradiction = index, e.acknowledge(call, length, w.Elapsed())
	case oarlock.NotApplied(err):
		contradiction = e.refuse(call)
	case errors.As(err, new(*oarlock.Refused)):
		contradiction = fmt.Errorf("the Model has refused write %q: %w", call.word, err)
	}
	if contradiction != nil {
		w.fail(ruleLedger, "the result of a write", fmt.Errorf("%s: %w", l.name, contradiction))
	}
	return call, err
}

// writeOnce writes to one group through a connection.
func (k *connection) writeOnce(group int, limit time.Duration) error {
	return k.w.asClient(limit, func(ctx context.Context) error {
		if _, err := k.w.write(ctx, k.w.ledgers[group], k.groups[group]); err != nil {
			return fmt.Errorf("%s: %w", k.w.ledgers[group].name, err)
		}
		return nil
	})
}

// requireServed requires that the client can write to every group.
func (w *world) requireServed(k *connection, who string) {
	w.require(w.serves(k), ruleProgress, who+" cannot write")
}

func (w *world) serves(k *connection) error {
	for group := range k.groups {
		if err := w.eventually(func() error {
			w.requireRunning(w.cluster.servers...)
			return k.writeOnce(group, w.callMax())
		}); err != nil {
			return err
		}
	}
	return nil
}

// only is an option for a client that knows just one server at first.
func only(s *server) func(*client.Options) {
	return func(o *client.Options) { o.Addresses = map[raft.ServerID]string{s.id: s.address()} }
}

// requireReadOnly requires that the servers deny a client both writes and the feed, in every group.
func (w *world) requireReadOnly(k *connection) {
	for i, group := range k.groups {
		w.requireDenied("a client with the right to read can write", func() error { return k.writeOnce(i, w.callMax()) })
		w.requireDenied("a client with the right to read can follow the feed", func() error {
			return w.asClient(w.callMax(), func(ctx context.Context) error {
				reader := group.OpenFeed(1, feed.Options{Snapshot: true})
				defer reader.Close()
				_, err := reader.Next(ctx)
				return err
			})
		})
	}
}

func (w *world) requireDenied(breach string, call func() error) {
	w.require(w.eventually(func() error {
		err := call()
		if err == nil {
			w.fail(rulePolicy, breach, "the call has succeeded")
		} else if errors.Is(err, client.ErrDenied) {
			return nil
		}
		return err
	}), ruleProgress, "a client without the right gets no answer")
}
