package demo

import (
	"bytes"
	"context"
	"fmt"
	"io"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock/client"
	"github.com/oarlock/oarlock/config"
	"github.com/oarlock/oarlock/internal/testcluster"
	"github.com/oarlock/oarlock/statemachine/kv"
)

// startInProcessServer starts a single-server cluster inside the test's process, and wraps it as a process.
func startInProcessServer(t *testing.T) *process {
	t.Helper()
	conf, err := config.Generate(1, t.TempDir(), testcluster.Ports(t, 1))
	require.NoError(t, err)
	conf.Log.Kind = config.LogMemory
	s, err := conf.OpenServer(1, kv.New(), nil)
	require.NoError(t, err)
	t.Cleanup(func() { require.NoError(t, s.Close()) })
	direct, err := client.New(client.Options{Servers: []string{conf.Members[0].Address}, Sessionless: true})
	require.NoError(t, err)
	t.Cleanup(func() { require.NoError(t, direct.Close()) })
	return &process{member: conf.Members[0], client: direct}
}

// finishedDemo returns a demo that is ready for its final check: every given server has acknowledged the keys.
func finishedDemo(t *testing.T, out io.Writer, keys int, servers ...*process) *demo {
	t.Helper()
	d := &demo{view: &view{w: out, began: time.Now()}, options: Options{Keys: keys}}
	d.cluster.processes = servers
	d.load = &Load{client: servers[0].client, view: d.view}
	for n := range int64(keys) {
		d.load.keys = append(d.load.keys, n)
		for i, s := range servers {
			if i == 0 || s != servers[i-1] {
				propose(t, s, kv.Put(demoKey(n), demoValue(n)))
			}
		}
	}
	return d
}

func propose(t *testing.T, s *process, command []byte) {
	t.Helper()
	_, err := s.client.Propose(t.Context(), command)
	require.NoError(t, err)
}

func TestDemoDetectsLostKeys(t *testing.T) {
	t.Parallel()
	for name, c := range map[string]struct {
		corrupt func(t *testing.T, s *process)
		lost    int
	}{
		"nothing":       {func(*testing.T, *process) {}, 0},
		"a key is gone": {func(t *testing.T, s *process) { propose(t, s, kv.Delete(demoKey(7))) }, 1},
		"a value is another's": {func(t *testing.T, s *process) {
			propose(t, s, kv.Put(demoKey(3), demoValue(4)))
			propose(t, s, kv.Put(demoKey(9), nil))
		}, 2},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			var out bytes.Buffer
			s := startInProcessServer(t)
			d := finishedDemo(t, &out, 20, s, s, s)
			c.corrupt(t, s)
			err := d.verify(t.Context())
			require.Contains(t, out.String(), fmt.Sprintf("read back 20 acknowledged keys: %d missing or wrong", c.lost))
			if c.lost == 0 {
				require.NoError(t, err)
				require.Contains(t, out.String(), "nothing was lost")
				return
			}
			requireLost(t, err, fmt.Sprintf("%d acknowledged keys are lost", c.lost))
			require.Contains(t, out.String(), "SOMETHING WAS LOST")
		})
	}
}

func requireLost(t *testing.T, err error, words string) {
	t.Helper()
	require.ErrorAs(t, err, new(LossError))
	require.ErrorContains(t, err, words)
}

func TestDemoDetectsDivergedServers(t *testing.T) {
	t.Parallel()
	var out bytes.Buffer
	first, other := startInProcessServer(t), startInProcessServer(t)
	d := finishedDemo(t, &out, 20, first, first, other)
	propose(t, first, kv.Put([]byte("same"), []byte("length of log")))
	propose(t, other, kv.Put([]byte("same"), []byte("and another value")))
	ctx, cancel := context.WithTimeout(t.Context(), testcluster.Timeout)
	defer cancel()
	requireLost(t, d.verify(ctx), "the states of the three servers differ")
	require.Contains(t, out.String(), "DIFFERENT")
}

func TestDemoFailsIfTooFewKeysWereWritten(t *testing.T) {
	t.Parallel()
	s := startInProcessServer(t)
	d := finishedDemo(t, io.Discard, 5, s, s, s)
	d.options.Keys = 6
	require.ErrorContains(t, d.verify(t.Context()), "only 5 of 6 keys were written")
}

// The demo detects a retry that was applied twice, because the second execution reports a longer value.
func TestDemoNoticesAKeyThatIsWrittenTwice(t *testing.T) {
	t.Parallel()
	s := startInProcessServer(t)
	propose(t, s, kv.Put(demoKey(1), demoValue(1)))
	l := StartLoad(t.Context(), s.client, 1)
	defer l.Stop()
	require.ErrorContains(t, l.WaitFor(t.Context(), 1_000_000), "key 1 was written twice")
}

// Suspending or finishing the load waits for the writes in flight, so that none of them ends with an unknown outcome.
func TestFinishingTheLoadWaitsForAllCalls(t *testing.T) {
	t.Parallel()
	s := startInProcessServer(t)
	l := StartLoad(t.Context(), s.client, 4)
	require.NoError(t, l.WaitFor(t.Context(), 20))
	resume := l.suspend()
	acked, unknown := l.Results()
	require.Zero(t, unknown)
	require.Equal(t, int(l.lastKey.Load()), acked, "every key that was begun is acknowledged while the writers rest")
	resume()
	require.NoError(t, l.WaitFor(t.Context(), acked+20))
	require.NoError(t, l.Finish())
	_, unknown = l.Results()
	require.Zero(t, unknown)
}
