package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"slices"
	"sync"
	"sync/atomic"
	"time"
)

const (
	slowWarmUp = 3 * time.Second
	slowTime   = 10 * time.Second
	// slowTimeout limits the wait for the first leader, for each write, and for a new member.
	slowTimeout = time.Minute
)

// environment is what makes the servers of one row slow, with the size of each client's values.
type environment struct {
	rate            int // of each link in bytes a second, or 0 for no limit
	roundTrip, sync time.Duration
	values          []int
}

var (
	slowRows = []row{
		{name: "8mbit", title: "8 Mbit/s, 100 KB"},
		{name: "2mbit", title: "2 Mbit/s, 1 MB and 128 B"},
		{name: "sync", title: "syncs of 300 ms"},
		{name: "distant", title: "round trip of 700 ms"},
		{name: "both", title: "both of these"},
	}
	environments = map[string]environment{
		"8mbit":   {rate: 1_000_000, values: slices.Repeat([]int{100_000}, 16)},
		"2mbit":   {rate: 250_000, values: []int{1_000_000, 128, 128, 128, 128}},
		"sync":    {sync: 300 * time.Millisecond, values: slices.Repeat([]int{128}, 16)},
		"distant": {roundTrip: 700 * time.Millisecond, values: slices.Repeat([]int{128}, 16)},
		"both":    {sync: 300 * time.Millisecond, roundTrip: 700 * time.Millisecond, values: slices.Repeat([]int{128}, 16)},
	}
	slowSystems = []system{{name: "oarlock"}, {name: "etcd"}}
)

// slowStore is a cluster of three servers in an environment.
type slowStore interface {
	start() error
	// status returns the term of a server, and whether it is the leader. Servers are numbered from 1.
	status(ctx context.Context, server int) (term uint64, leads bool, err error)
	useLeader(server int)
	put(ctx context.Context, key string, value []byte) error
	// addMember starts a fourth server, and returns once it is a voter.
	addMember(ctx context.Context) error
	close() error
}

// slowSite is the place of one system in an environment.
type slowSite struct {
	site
	environment
	network *network
}

// measureSlow measures the systems of a row at the same time, because they mostly wait.
func measureSlow(t *trial, from *checkout) (cells [][]string, err error) {
	// On a disk, oarlock's log syncs as part of each write. On tmpfs it calls fdatasync, which strace can delay.
	inMemory := *t.bench
	if inMemory.dir, err = os.MkdirTemp("/dev/shm", "oarlock-bench-"); err != nil {
		return nil, err
	}
	defer func() { err = errors.Join(err, os.RemoveAll(inMemory.dir)) }()
	rows, rowErr := choose("row", slowRows, t.rows)
	systems, err := choose("system", slowSystems, t.systems)
	if err = cmp.Or(rowErr, err, from.build(t.ctx, &from.oarlock, "oarlock", ".", "./cmd/oarlock")); err != nil {
		return nil, err
	}
	if slices.Contains(names(systems), "etcd") {
		err = t.buildEtcd()
	}
	cells = [][]string{{"", "system", "first leader", "later elections", "writes", "failed", "slowest", "÷ link", "bytes ÷ commands", "new member"}}
	for i := 0; i < len(rows) && err == nil; i++ {
		r, measured := rows[i], make([][]string, len(systems))
		err = inParallel(len(systems), func(k int) error {
			name := systems[k].name
			return inMemory.inTrial(t.name+"-"+r.name+"-"+name, func(in *trial) error {
				figures, err := newSlowSite(site{in, from, name}, environments[r.name]).measure()
				measured[k] = append([]string{r.title, name}, figures...)
				return err
			})
		})
		if err == nil {
			cells = append(cells, measured...)
		}
	}
	return cells, err
}

func newSlowSite(s site, e environment) slowSite {
	return slowSite{s, e, &network{
		ctx: s.ctx, rate: e.rate, roundTrip: e.roundTrip, pids: map[int]int{}, freeAt: map[[2]int]time.Time{}, received: map[int]int{},
	}}
}

// startServer starts a server whose syncs and connections are slow.
func (s slowSite) startServer(server int, args ...string) error {
	if s.sync > 0 {
		if _, err := exec.LookPath("strace"); err != nil {
			return fmt.Errorf("slow syncs need strace: %w", err)
		}
		delay := fmt.Sprintf("inject=fsync,fdatasync:delay_enter=%dms", s.sync.Milliseconds())
		// With -D, the server keeps the id of the process that is started here.
		args = append([]string{"strace", "-D", "-f", "--seccomp-bpf", "-o", "/dev/null", "-e", "trace=fsync,fdatasync", "-e", delay}, args...)
	}
	s.network.mu.Lock() // The network must know the process before its first connection.
	defer s.network.mu.Unlock()
	p, err := s.spawn(fmt.Sprint(s.system, server), args...)
	if err == nil {
		s.network.pids[server] = p.command.Process.Pid
	}
	return err
}

// measure returns the figures of one row. A system that does not cope gets a row too; only a process that ends is an error.
func (s slowSite) measure() (cells []string, err error) {
	var store slowStore = &slowOarlock{slowSite: s}
	if s.system == "etcd" {
		store = &slowEtcd{slowSite: s}
	}
	began := time.Now()
	if err := store.start(); err != nil {
		return nil, err
	}
	defer func() { err = errors.Join(err, store.close(), s.checkRunning()) }()
	leader, firstTerm := s.awaitLeader(store)
	if leader == 0 {
		return []string{"none in " + formatSeconds(slowTimeout), "", "", "", "", "", "", ""}, nil
	}
	elected := time.Since(began)
	store.useLeader(leader)
	s.writeDuring(store, func() { time.Sleep(slowWarmUp) })
	s.network.takeReceived()
	w := s.writeDuring(store, func() { time.Sleep(cmp.Or(s.time, slowTime)) })
	if least := s.sync + s.roundTrip; time.Duration(w.done)*least > time.Duration(len(s.values))*w.took {
		return nil, fmt.Errorf("%d writes in %s are too many for a delay of %s", w.done, w.took, least)
	}
	share, economy, added := "", "", ""
	if s.rate == 0 {
		more := s.writeDuring(store, func() { added = s.timeNewMember(store) })
		w.failed, w.slowest = w.failed+more.failed, max(w.slowest, more.slowest)
	} else if w.bytes > 0 {
		share = fmt.Sprintf("%.2f", float64(w.bytes)/w.took.Seconds()/float64(s.rate))
		economy = fmt.Sprintf("%.2f", float64(s.network.takeReceived())/float64(w.bytes))
	}
	_, lastTerm := s.awaitLeader(store)
	return []string{
		formatSeconds(elected), fmt.Sprint(max(lastTerm, firstTerm) - firstTerm), formatCount(float64(w.done)), formatCount(float64(w.failed)),
		formatSeconds(w.slowest), share, economy, added,
	}, nil
}

func formatSeconds(d time.Duration) string { return fmt.Sprintf("%.1f s", d.Seconds()) }

func (s slowSite) checkRunning() error {
	for _, p := range s.running {
		select {
		case <-p.ended:
			return p.failure(errors.New("it has ended"))
		default:
		}
	}
	return nil
}

// awaitLeader returns the leader, or 0 after slowTimeout, and the highest term that it has seen.
func (s slowSite) awaitLeader(store slowStore) (leader int, highest uint64) {
	ctx, cancel := context.WithTimeout(s.ctx, slowTimeout)
	defer cancel()
	for server := 1; ctx.Err() == nil; server = server%3 + 1 {
		attempt, cancel := context.WithTimeout(ctx, time.Second)
		term, leads, err := store.status(attempt, server)
		cancel()
		highest = max(highest, term)
		if err == nil && leads {
			return server, highest
		}
		time.Sleep(20 * time.Millisecond)
	}
	return 0, highest
}

func (s slowSite) timeNewMember(store slowStore) string {
	ctx, cancel := context.WithTimeout(s.ctx, slowTimeout)
	defer cancel()
	began := time.Now()
	if err := store.addMember(ctx); err != nil {
		fmt.Printf("%s: no new member: %v\n", s.name, err)
		return "failed"
	}
	return formatSeconds(time.Since(began))
}

// written counts the writes of one period. The period lasts until the last write has returned.
type written struct {
	done, failed, bytes int
	slowest, took       time.Duration
}

// writeDuring lets all clients write until work has returned. The values are random, so compression gains nothing.
func (s slowSite) writeDuring(store slowStore, work func()) (w written) {
	var clients sync.WaitGroup
	var mu sync.Mutex
	var stop atomic.Bool
	began := time.Now()
	for client, size := range s.values {
		clients.Go(func() {
			value := make([]byte, size)
			_, _ = randomBytes().Read(value) // It never fails.
			for !stop.Load() && s.ctx.Err() == nil {
				ctx, cancel := context.WithTimeout(s.ctx, slowTimeout)
				sent := time.Now()
				err := store.put(ctx, fmt.Sprint(client), value)
				cancel()
				mu.Lock()
				w.add(size, time.Since(sent), err)
				mu.Unlock()
				if err != nil {
					time.Sleep(100 * time.Millisecond)
				}
			}
		})
	}
	work()
	stop.Store(true)
	clients.Wait()
	w.took = time.Since(began)
	return w
}

func (w *written) add(bytes int, took time.Duration, err error) {
	w.slowest = max(w.slowest, took)
	if err != nil {
		w.failed++
		return
	}
	w.done++
	w.bytes += bytes
}
