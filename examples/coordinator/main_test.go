//go:build unix

package main

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"os"
	"os/exec"
	"slices"
	"strconv"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock/client"
	"github.com/oarlock/oarlock/examples/internal/exampletest"
)

// timeout is generous, because the test machine may be busy.
const timeout = 2 * time.Minute

const serverVariable = "COORDINATOR_TEST_SERVER"

// TestMain lets the test start its own executable as a server.
func TestMain(m *testing.M) {
	if os.Getenv(serverVariable) != "" {
		main()
	}
	os.Exit(m.Run())
}

func TestServiceHasUnder230Lines(t *testing.T) {
	lines := 0
	for _, name := range []string{"main.go", "service.go"} {
		code, err := os.ReadFile(name)
		require.NoError(t, err)
		lines += bytes.Count(code, []byte("\n"))
	}
	require.Less(t, lines, 230, "the README says so")
}

func TestFolderWithAClusterFileNeedsNoList(t *testing.T) {
	exampletest.EnterFormattedFolder(t)
	node, err := start(t.Context(), 1, "not a list")
	require.NoError(t, err)
	require.NoError(t, node.Close())
}

// cluster is three server processes, and the receiver of their outbox.
type cluster struct {
	t         *testing.T
	dir, hook string
	port      int
	servers   map[int]*exec.Cmd
	client    *client.Client

	mu       sync.Mutex
	received []change // by number
	term     int      // the highest that has delivered
	seen     []change // what callers of put and watch have been given
}

func startCluster(t *testing.T) *cluster {
	c := &cluster{t: t, dir: t.TempDir(), port: exampletest.FreePorts(t, 6), servers: map[int]*exec.Cmd{}}
	hook := httptest.NewServer(c)
	t.Cleanup(hook.Close)
	c.hook = hook.URL
	var addresses []string
	for id := 1; id <= 3; id++ {
		c.start(id)
		addresses = append(addresses, fmt.Sprint("127.0.0.1:", c.port+id-1))
	}
	var err error
	c.client, err = client.New(client.Options{Servers: addresses})
	require.NoError(t, err)
	t.Cleanup(func() { assert.NoError(t, c.client.Close()) })
	return c
}

func (c *cluster) address(id int) string { return fmt.Sprint("127.0.0.1:", c.port+2+id) }

func (c *cluster) start(id int) {
	self, err := os.Executable()
	require.NoError(c.t, err)
	list := fmt.Sprintf("1@127.0.0.1:%d,2@127.0.0.1:%d,3@127.0.0.1:%d", c.port, c.port+1, c.port+2)
	server := exec.Command(self, "-id", strconv.Itoa(id), "-members", list, "-http", c.address(id), "-hook", c.hook)
	server.Dir, server.Env, server.Stderr = c.dir, append(os.Environ(), serverVariable+"=1"), c.t.Output()
	require.NoError(c.t, server.Start())
	c.t.Cleanup(func() { kill(server) })
	c.servers[id] = server
}

func kill(server *exec.Cmd) {
	_ = server.Process.Kill() // The process may have been killed already.
	_ = server.Wait()
}

func (c *cluster) leader(ctx context.Context) (id int) {
	c.await("a leader", func() bool {
		if status, err := c.client.Status(ctx); err == nil {
			id = int(status.Groups[0].Leader)
		}
		return id != 0
	})
	return id
}

func (c *cluster) await(what string, done func() bool) {
	require.Eventually(c.t, done, timeout, 5*time.Millisecond, "waiting for %s", what)
}

// ServeHTTP receives the outbox. A change may be repeated, but none may be skipped.
func (c *cluster) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	var got change
	if json.NewDecoder(r.Body).Decode(&got) != nil { // The sender was killed.
		w.WriteHeader(http.StatusBadRequest)
		return
	}
	term, err := strconv.Atoi(r.URL.Query().Get("term"))
	assert.NoError(c.t, err)
	c.mu.Lock()
	defer c.mu.Unlock()
	switch {
	case term < c.term:
		w.WriteHeader(http.StatusConflict)
	case len(c.received) > 0 && got.Number <= c.received[len(c.received)-1].Number:
		assert.Contains(c.t, c.received, got, "a repeated change")
	default:
		c.received = append(c.received, got)
	}
	c.term = max(c.term, term)
}

func (c *cluster) record(seen change) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.seen = append(c.seen, seen)
}

// call has no timeout of its own, so a lost wake-up cannot be hidden by a second attempt.
func call[R any](ctx context.Context, address, name string, argument any) (result R, err error) {
	body, err := json.Marshal(argument)
	if err != nil {
		return result, err
	}
	request, err := http.NewRequestWithContext(ctx, http.MethodPost, "http://"+address+"/"+name, bytes.NewReader(body))
	if err != nil {
		return result, err
	}
	response, err := http.DefaultClient.Do(request)
	if err != nil {
		time.Sleep(20 * time.Millisecond) // The server is down.
		return result, err
	}
	defer response.Body.Close()
	switch body, err = io.ReadAll(response.Body); {
	case response.StatusCode == http.StatusConflict:
		return result, errLost
	case err != nil || response.StatusCode != http.StatusOK:
		return result, errors.Join(err, fmt.Errorf("%s: %s", response.Status, body))
	}
	return result, json.Unmarshal(body, &result)
}

// increment reads the counter and writes the next value, under the lock. After an error it leaves the lock to expire.
func (c *cluster) increment(ctx context.Context, address string, l lease) error {
	held, err := call[lock](ctx, address, "acquire", l)
	if err != nil {
		return err
	}
	counter, err := call[change](ctx, address, "watch", cursor{Key: "counter"})
	if err != nil {
		return err
	}
	value, err := strconv.Atoi(counter.Value)
	assert.NoError(c.t, err)
	if counter, err = call[change](ctx, address, "put", change{Key: "counter", Value: strconv.Itoa(value + 1), Lock: held}); err != nil {
		return err
	}
	c.record(counter)
	_, err = call[struct{}](ctx, address, "release", held)
	return err
}

// follow watches the counter until ctx is done, and stores the number of the latest change.
func (c *cluster) follow(ctx context.Context, latest *atomic.Uint64, next func(cursor) (change, error)) {
	for ctx.Err() == nil {
		if got, err := next(cursor{"counter", latest.Load()}); err == nil {
			assert.Greater(c.t, got.Number, latest.Swap(got.Number))
			c.record(got)
		}
	}
}

func TestServiceSurvivesAKilledAndAPausedLeader(t *testing.T) {
	if testing.Short() {
		t.Skip("slow: make test-all runs it")
	}
	t.Parallel()
	c := startCluster(t)
	var running sync.WaitGroup
	defer running.Wait()
	ctx, cancel := context.WithTimeout(t.Context(), timeout)
	defer cancel()
	_, err := put.Propose(ctx, c.client, change{Key: "counter", Value: "1"})
	require.NoError(t, err)
	forgotten, err := acquire.Propose(ctx, c.client, lease{"counter", "absent", 1}) // The workers must outwait it.
	require.NoError(t, err)

	var increments atomic.Int32
	var watchers [4]atomic.Uint64 // a remote client, and a caller of each server
	working, stopWork := context.WithCancel(ctx)
	defer stopWork()
	running.Go(func() {
		c.follow(ctx, &watchers[0], func(at cursor) (change, error) { return watch.Ask(ctx, c.client, at) })
	})
	for id := 1; id <= 3; id++ {
		running.Go(func() {
			c.follow(ctx, &watchers[id], func(at cursor) (change, error) { return call[change](ctx, c.address(id), "watch", at) })
		})
		running.Go(func() {
			for attempt, seconds := 0, uint32(1); working.Err() == nil; attempt++ {
				if err := c.increment(working, c.address(id), lease{"counter", fmt.Sprint(id, "-", attempt), seconds}); err == nil {
					increments.Add(1)
				} else if errors.Is(err, errLost) {
					seconds++ // The machine may be too busy for so short a lease.
				}
			}
		})
	}
	progress := func(when string) {
		goal := increments.Load() + 10
		c.await("increments "+when, func() bool { return increments.Load() >= goal })
	}
	progress("at the start")
	killed := c.leader(ctx)
	kill(c.servers[killed])
	progress("without the killed leader")
	c.start(killed)
	paused := c.servers[c.leader(ctx)].Process
	require.NoError(t, paused.Signal(syscall.SIGSTOP))
	progress("without the paused leader")
	require.NoError(t, paused.Signal(syscall.SIGCONT))
	progress("after the pause")
	stopWork()

	_, err = put.Propose(ctx, c.client, change{Key: "counter", Lock: forgotten})
	require.ErrorIs(t, err, errLost)
	c.await("the last lease to end", func() bool {
		_, err := acquire.Propose(ctx, c.client, lease{"counter", "test", 3600})
		return err == nil
	})
	last, err := watch.Ask(ctx, c.client, cursor{Key: "counter"})
	require.NoError(t, err)
	for i := range watchers {
		c.await(fmt.Sprint("watcher ", i), func() bool { return watchers[i].Load() == last.Number })
	}
	c.await("the outbox", func() bool {
		c.mu.Lock()
		defer c.mu.Unlock()
		return slices.Contains(c.received, last)
	})
	cancel()
	running.Wait()

	c.mu.Lock()
	defer c.mu.Unlock()
	for i, got := range c.received[1:] {
		require.Equal(t, fmt.Sprint(i+2), got.Value, "two holders have read the same value, or the outbox has a gap")
		require.Greater(t, got.Lock.Token, max(c.received[i].Lock.Token, forgotten.Token))
	}
	for _, seen := range c.seen {
		require.Contains(t, c.received, seen)
	}
}
