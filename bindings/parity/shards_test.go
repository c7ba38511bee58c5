package parity

import (
	"context"
	"fmt"
	"io"
	"math/rand/v2"
	"slices"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/oarlock/oarlock"
	"github.com/oarlock/oarlock/client"
)

// tally is the state machine of a shard in the Go member program.
type tally struct {
	value uint64
	alive *atomic.Int64
}

func (t *tally) Apply(oarlock.Entry) []byte {
	t.value++
	return strconv.AppendUint(nil, t.value, 10)
}

func (t *tally) Query([]byte) ([]byte, error) { return strconv.AppendUint(nil, t.value, 10), nil }
func (t *tally) StateHash() uint64            { return t.value }
func (t *tally) Application() (_, _ string)   { return "tally", "" }

func (t *tally) Snapshot() (oarlock.Snapshot, error) {
	return oarlock.Encoded(strconv.AppendUint(nil, t.value, 10)), nil
}

func (t *tally) Restore(snapshot io.Reader) error {
	text, err := io.ReadAll(snapshot)
	if err == nil {
		t.value, err = strconv.ParseUint(string(text), 10, 64)
	}
	return err
}

func (t *tally) Close() error {
	t.alive.Add(-1)
	return nil
}

func (m *goMember) newTally(oarlock.GroupInfo) (oarlock.StateMachine, error) {
	m.tallies.Add(1)
	return &tally{alive: &m.tallies}, nil
}

// handleShards executes one of the requests about shards that have a timeout.
func (m *goMember) handleShards(ctx context.Context, request string, args []string) (string, error) {
	var result []byte
	var err error
	switch request {
	case "shards":
		m.shards, err = m.node.CreateShards(ctx, "tallies", oarlock.ShardOptions{Kind: "tally", Count: int(parseNumber(args[0]))})
	case "bump":
		result, err = m.shards.For(args[0]).Propose(ctx, []byte(args[0]))
	case "tally":
		result, err = m.shards.Shard(int(parseNumber(args[0]))).Query(ctx, nil)
	case "drain":
		err = m.node.Drain(ctx, parseID(args[0]))
	case "undrain":
		err = m.node.Client().CancelDrain(ctx, parseID(args[0]))
	case "balance":
		err = m.node.Client().Balance(ctx, client.BalanceOptions{})
	default:
		err = fmt.Errorf("unknown request %q", request)
	}
	return string(result), err
}

const shardCount = 8

// bumps records the results of `bump` for each shard. The test computes the shard itself, so a language that routes a
// key elsewhere fails it too.
type bumps struct {
	mu      sync.Mutex
	results [shardCount][]int
}

// write bumps one random key, and reports whether that has worked.
func (b *bumps) write(p *process) bool {
	key := fmt.Sprintf("%02000d", rand.IntN(1000)) // Long commands get the logs compacted, so shards move as snapshots.
	answer := p.ask("bump MS " + key)
	value, err := strconv.Atoi(strings.TrimPrefix(answer, "ok "))
	if err != nil {
		p.t.Errorf("%s answered a bump with %q", p.name, answer)
		return false
	}
	b.mu.Lock()
	defer b.mu.Unlock()
	shard := client.ShardOf([]byte(key), shardCount)
	b.results[shard] = append(b.results[shard], value)
	return true
}

// during runs a function while every server writes. Each also writes a few times before, so that there are snapshots.
func (b *bumps) during(c *cluster, run func()) {
	var writers, warm sync.WaitGroup
	var ended atomic.Bool
	defer writers.Wait()
	defer ended.Store(true)
	for _, p := range c.servers {
		warm.Add(1)
		writers.Go(func() {
			for i := 0; i < 20 && b.write(p); i++ {
			}
			warm.Done()
			poll(func() bool { return ended.Load() || !b.write(p) })
		})
	}
	warm.Wait()
	run()
}

// check fails the test unless each shard has counted from 1 to the number of its writes.
func (b *bumps) check(p *process) {
	for shard, results := range b.results {
		slices.Sort(results)
		for i, result := range results {
			if result != i+1 {
				p.t.Fatalf("shard %d has lost or repeated a write; its results are %v", shard, results)
			}
		}
		p.expect(fmt.Sprint("tally MS ", shard), fmt.Sprint("ok ", len(results)))
	}
}

// Every language gives all its shards away, receives them from the others, and drains a server of another language.
func TestShardsMoveBetweenLanguagesUnderLoad(t *testing.T) {
	launches := rand.IntN(len(languages))
	c := newCluster(t, func() string {
		launches++
		return languages[launches%len(languages)]
	})
	c.settings = append(c.settings, "snapshots.log_bytes=8KiB", "snapshots.keep_bytes=1KiB")
	c.useTLS(365 * 24 * time.Hour)
	open := fmt.Sprint("shards MS ", shardCount)
	var b bumps
	c.create(3)
	for id := 1; id <= 3; id++ {
		c.servers[id].expect(open, "ok")
	}
	c.launch(4).expect(c.joinRequest(1), "ok")
	c.servers[4].expect(open, "ok")
	for id := 1; id <= 3; id++ {
		b.during(c, func() {
			drained, operator := c.servers[id], c.servers[id+1]
			operator.expect(fmt.Sprint("drain MS ", id), "ok")
			drained.expect("tallies", "ok 0")
			operator.expect(fmt.Sprint("undrain MS ", id), "ok")
			operator.expect("balance MS", "ok")
			drained.await("tallies", "ok [1-8]")
		})
	}
	for id := 1; id <= 4; id++ { // Each store is now opened by another language.
		c.servers[id].kill()
		c.restart(id)
		c.servers[id].expect(open, "ok")
		b.check(c.servers[id])
	}
	for _, p := range c.servers {
		p.exit()
	}
}
