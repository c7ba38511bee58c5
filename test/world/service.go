//go:build linux

package world

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"sync"
	"time"

	"github.com/oarlock/oarlock"
	"github.com/oarlock/oarlock/client"
	"github.com/oarlock/oarlock/feed"
	"github.com/oarlock/oarlock/raft"
	"github.com/oarlock/oarlock/test/world/internal/virtual"
)

// service is the client workload, which simulates the application's users. It has two long-lived clients, and worker
// goroutines that check every answer.
type service struct {
	application
	w                *world
	process          *virtual.Process
	writer, reader   *connection
	ctx              context.Context // the workers' context; nil while they are suspended
	cancel           context.CancelFunc
	workers          sync.WaitGroup
	outstanding      []func() error // progress checks; each returns an error until its worker has caught up
	stirredAt        moment
	stirred          chan struct{}
	lastAcknowledged map[*era]*write
	slowCallsLeft    int // how many slow queries or commands keepCallingSlowly may still send in this step
}

func (w *world) newService() *service {
	v := &service{application: keyValue{}, w: w, stirred: make(chan struct{}), lastAcknowledged: map[*era]*write{}}
	if w.model {
		calls := firstRelease(&defects{})
		calls.atomic = w.atomic
		v.application = calls
	}
	v.process = w.newMachine("clients").Start("clients", func() int { select {} })
	return v
}

// connect replaces the clients by new ones. The workers must be suspended.
func (v *service) connect() {
	if v.writer != nil {
		v.writer.close()
		v.reader.close()
	}
	v.writer = v.w.mustConnect(v.w.cluster, serviceName)
	v.reader = v.w.mustConnect(v.w.cluster, readerName, func(o *client.Options) { o.ReadFrom = client.ReadAny })
	// A client follows the cluster only after its first call, and resume may give the reader no worker.
	read := func(ctx context.Context) error { _, err := v.read(ctx, v.reader.root); return err }
	v.w.require(v.w.eventually(func() error { return v.w.asClient(v.w.callMax(), read) }), ruleProgress, "a new client cannot read")
}

// resume starts the workers: for each group, one writer and a random selection of the others.
func (v *service) resume() {
	v.process.Do(func() {
		v.ctx, v.cancel = context.WithCancel(context.Background())
		for i, l := range v.w.ledgers {
			writer, reader := v.writer.groups[i], pick(v.w, v.writer, v.reader).groups[i]
			for n, work := range []func(context.Context){
				func(ctx context.Context) { v.keepWriting(ctx, l, writer) },
				func(ctx context.Context) { v.keepWriting(ctx, l, writer) },
				func(ctx context.Context) { v.keepReading(ctx, l, reader) },
				func(ctx context.Context) { v.keepWaiting(ctx, l, reader) },
				func(ctx context.Context) { v.keepLeasing(ctx, l, writer) },
				func(ctx context.Context) { v.follow(ctx, i) },
			} {
				if ctx := v.ctx; n == 0 || v.w.random.IntN(1+len(v.w.ledgers)) < 2 {
					v.workers.Go(func() { work(ctx) })
				}
			}
		}
		if ctx := v.ctx; v.w.faultless {
			v.workers.Go(func() { v.keepCallingSlowly(ctx) })
		}
	})
	for _, s := range v.w.cluster.servers {
		v.callThrough(s)
	}
	v.stir()
}

// callThrough starts a worker that calls the node of s from within the server's process. It does nothing unless s is
// embedded in a program.
func (v *service) callThrough(s *server) {
	if v.ctx == nil || s.node == nil || s.cluster != v.w.cluster {
		return
	}
	s.process.Do(func() {
		ctx, cancel := context.WithCancel(v.ctx)
		node, work := s.node, pick(v.w, v.keepWriting, v.keepReading)
		v.workers.Go(func() { work(ctx, v.w.ledgers[0], node) })
		go func() {
			defer cancel()
			select {
			case <-node.Done():
			case <-ctx.Done():
			}
		}()
	})
}

// suspend ends the workers, and waits for their calls.
func (v *service) suspend() {
	if v.ctx != nil {
		v.process.Do(v.cancel)
		v.ctx = nil
		v.workers.Wait()
		v.outstanding = nil
	}
}

// stir wakes the workers and resets them to their highest call rate. The rate then decays, so that long waits are cheap
// and groups become quiet.
func (v *service) stir() {
	close(v.stirred)
	v.stirredAt, v.stirred = v.w.Elapsed(), make(chan struct{})
}

// think waits before a worker's next call. It returns false when the worker must end.
func (v *service) think(ctx context.Context) bool {
	timer := time.NewTimer(rand.N(300*time.Millisecond*time.Duration(len(v.w.ledgers)) + 2*(v.w.Elapsed()-v.stirredAt)))
	defer timer.Stop()
	select {
	case <-timer.C:
	case <-v.stirred:
	case <-ctx.Done():
	}
	return ctx.Err() == nil
}

// limited returns a context with a timeout for one call. One timeout in ten is shorter than 10 ms.
func (v *service) limited(ctx context.Context) (context.Context, context.CancelFunc) {
	if rand.N(10) == 0 {
		return context.WithTimeout(ctx, rand.N(10*time.Millisecond))
	}
	return context.WithTimeout(ctx, v.w.callMax())
}

func (v *service) keepWriting(ctx context.Context, l *ledger, to caller) {
	for v.think(ctx) {
		ctx, cancel := v.limited(ctx)
		if call, err := v.w.write(ctx, l, to); err == nil && call.index != 0 {
			v.lastAcknowledged[l.current()] = call
		}
		cancel()
	}
}

func (v *service) keepReading(ctx context.Context, l *ledger, of caller) {
	for v.think(ctx) {
		from, consistency, due := v.w.Elapsed(), oarlock.Consistency{}, 0
		switch last := v.lastAcknowledged[l.current()]; rand.N(6) {
		case 0:
			consistency.Level = oarlock.Lease
		case 1:
			consistency = oarlock.Consistency{Level: oarlock.Bounded, MaxAge: 1 + rand.N(2*time.Second)}
			from -= consistency.MaxAge
		case 2:
			consistency.Level, from = oarlock.Stale, 0
		case 3:
			if last != nil {
				consistency = oarlock.Consistency{Level: oarlock.Bounded, MinIndex: raft.Index(last.index)}
				from, due = l.current().began, last.position
			}
		}
		ctx, cancel := v.limited(ctx)
		value, err := v.read(ctx, of, consistency)
		cancel()
		if err != nil {
			continue
		}
		if err = l.observeRead(value, from, v.w.Elapsed()); err == nil && len(value) < due*wordBytes {
			err = fmt.Errorf("it lacks position %d", due)
		}
		if err != nil && (consistency.Level != oarlock.Stale || !l.hadPrefix(value)) {
			v.w.fail(ruleLedger, "a read", fmt.Errorf("%s, with %+v: %w", l.name, consistency, err))
		}
	}
}

// expect registers a progress check for a worker, which world.check polls. The check notes the value's current number of
// words, and fails until reached returns nil for that number.
func (v *service) expect(what string, l *ledger, reached func(length int) error) {
	var due int
	v.outstanding = append(v.outstanding, func() error {
		if due == 0 {
			due = l.current().length()
		}
		if err := reached(due); err != nil {
			return fmt.Errorf("%s of %s: %w", what, l.name, err)
		}
		due = 0
		return nil
	})
}

func lacking(has, due int, lastErr error) error {
	if has < due {
		return errors.Join(fmt.Errorf("it has %d of %d words", has, due), lastErr)
	}
	return nil
}

func (v *service) keepWaiting(ctx context.Context, l *ledger, of caller) {
	var known string
	var lastErr error
	idle := true
	v.expect("a waiting query", l, func(due int) error {
		if idle {
			return nil
		}
		return lacking(len(known)/wordBytes, due, lastErr)
	})
	for ; v.think(ctx); idle = lastErr == nil {
		began := v.w.Elapsed()
		var value string
		idle = false
		if value, lastErr = v.awaitChange(ctx, of, known); lastErr != nil {
			continue
		}
		err := l.observeRead(value, began, v.w.Elapsed())
		if value == known {
			err = errors.New("nothing has changed")
		}
		known = value
		if err != nil {
			v.w.fail(ruleLedger, "a waiting query", fmt.Errorf("%s: %w", l.name, err))
		}
	}
}

func (v *service) keepLeasing(ctx context.Context, l *ledger, to caller) {
	var awaited, late string
	v.expect("a timer", l, func(int) error {
		if late == "" {
			late = awaited
		}
		if late != "" && late == awaited {
			return errors.New("it has not fired")
		}
		late = ""
		return nil
	})
	for v.think(ctx) {
		name, ttl, began := v.w.newName("lease"), 1+rand.N(3*time.Second), v.w.Elapsed()
		call, cancel := v.limited(ctx)
		err := v.lease(call, to, name, ttl)
		cancel()
		if err != nil {
			continue
		}
		awaited = name
		err = v.awaitExpiry(ctx, to, name)
		awaited = ""
		if err == nil && v.w.Elapsed()-began < ttl {
			v.w.fail(ruleLedger, "a timer fires early", fmt.Errorf("by %.3f s, in %s", (began+ttl-v.w.Elapsed()).Seconds(), l.name))
		}
	}
}

// follow reads a group's feed, and checks that it delivers the appended words in order, without gaps or duplicates.
func (v *service) follow(ctx context.Context, group int) {
	l, of := v.w.ledgers[group], v.writer.groups[group]
	e := l.current()
	var items []*write
	var lastErr error
	v.expect("a feed", l, func(due int) error {
		last := 0 // the position of the last item
		for i, item := range items {
			if shown := item.position + len(items) - 1 - i; item.position != 0 && last != 0 && shown != last {
				v.w.fail(ruleLedger, "a feed", fmt.Errorf("%s: it has a gap or a repeat before position %d", l.name, item.position))
			} else if item.position != 0 {
				last = shown
			}
		}
		if last == 0 { // Write once more, because the feed may have begun after the last write.
			return errors.Join(errors.New("it has no item"), lastErr, v.writer.writeOnce(group, v.w.callMax()))
		}
		return lacking(last, due, lastErr)
	})
	for ; ; items = nil {
		for item, err := range of.Feed(ctx, feed.Now, feed.Options{}) {
			lastErr = err
			if err != nil {
				break
			}
			word := v.wordOf(item.Command)
			if word == "" && item.Kind == feed.KindCommand {
				continue
			}
			call := e.writes[word]
			if call == nil || call.refused || call.index != 0 && call.index != item.Index {
				v.w.fail(ruleLedger, "a feed", fmt.Errorf("%s: entry %d is a %v with the word %q, whose write is %+v", l.name, item.Index, item.Kind, word, call))
			}
			items = append(items, call)
		}
		if shard := group - v.w.groups; shard >= 0 && len(items) == 0 && errors.Is(lastErr, client.ErrNoGroup) {
			of = v.writer.set.Shard(shard) // The rollback before this feed has given the shard a new group.
		} else if !errors.Is(lastErr, feed.ErrGone) || !v.w.shortLog && !v.w.hadFullDisk {
			return
		}
		time.Sleep(time.Second)
	}
}
