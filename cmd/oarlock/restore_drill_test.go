package main

import (
	"context"
	"crypto/rand"
	"errors"
	"flag"
	"fmt"
	"io/fs"
	"math"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock/client"
	"github.com/oarlock/oarlock/cmd/oarlock/internal/s3store/s3test"
	"github.com/oarlock/oarlock/config"
	"github.com/oarlock/oarlock/internal/slowtest"
	"github.com/oarlock/oarlock/internal/system/clock"
	"github.com/oarlock/oarlock/statemachine/kv"
)

var drillStorage = flag.String("drill", "", "run the restore drill with this kv.storage: memory or disk")

const drillShards, drillKeys, drillValueBytes = 64, 16, 96 << 10

const (
	drillBucket   = "s3://bucket/drill"
	drillFixedMiB = 64 + 2 // the reserve for uncommitted entries and for two segments
)

// drill is a cluster of six servers with TLS.
type drill struct {
	*testCluster
	ctx    context.Context
	client *client.Client
	tls    []string // the flags for a command
}

func newDrill(ctx context.Context, t *testing.T) drill {
	port, signer := testPorts(t, 6), newSigner(t)
	c := newTestCluster(t, 6, slowElections, func(conf *config.Config) {
		conf.TLS, conf.KV.Storage = signer.sign("server", config.ServerURI(conf.Cluster)), *drillStorage
		conf.Log.SegmentBytes = 1 << 20 // Unused space in large segments would hide the size of the data.
		for i := range conf.Members {
			conf.Members[i].ClientAddress = fmt.Sprint("127.0.0.1:", port+i)
		}
	})
	files := signer.sign("client", "")
	dial, err := config.ClientDial(files)
	require.NoError(t, err)
	cl, err := client.New(client.Options{Addresses: c.conf.ClientAddresses(), Dial: dial})
	require.NoError(t, err)
	t.Cleanup(func() { _ = cl.Close() }) // The servers may be gone.
	return drill{c, ctx, cl, clientFlags(files)}
}

func (d drill) must(args ...string) {
	d.t.Helper()
	oarlock(d.t, slices.Concat(args, d.tls)...).succeeds(d.t)
}

func (d drill) begin(args ...string) *testNode {
	command := exec.Command(binary, slices.Concat(args, d.tls)...)
	n := runInBackground(d.t, command, command.Start)
	d.t.Cleanup(n.kill)
	return n
}

// finish waits for a command that works on every shard, and may therefore exceed the time limit of other commands.
func (d drill) finish(command *testNode) {
	d.t.Helper()
	select {
	case <-command.exited:
	case <-d.ctx.Done():
		require.Fail(d.t, "the command still runs", "%s", command.log)
	}
	require.Zero(d.t, command.awaitExit(), "%s", command.log)
}

// diskUse is the size of a data directory in MiB, counted in three ways.
type diskUse struct{ all, withoutFixed, withoutReserve float64 }

// measure combines so with the current size of each data directory, using math.Min or math.Max.
func (d drill) measure(so diskUse, pick func(a, b float64) float64) diskUse {
	for _, m := range d.conf.Members {
		var all, reserve float64
		assert.NoError(d.t, filepath.Walk(d.conf.DataDir(m), func(_ string, info fs.FileInfo, err error) error {
			if err == nil && !info.IsDir() {
				size := float64(info.Size()) / (1 << 20)
				all += size
				if strings.HasPrefix(info.Name(), "reserve.") {
					reserve += size
				}
			} else if errors.Is(err, fs.ErrNotExist) {
				return nil
			}
			return err
		}))
		so = diskUse{pick(so.all, all), pick(so.withoutFixed, all-min(reserve, drillFixedMiB)), pick(so.withoutReserve, all-reserve)}
	}
	return so
}

// checkDiskUse compares the peak of the fullest new server with the smallest lost one.
func checkDiskUse(t *testing.T, lost, peak diskUse) {
	check := func(what string, lost, peak, ratioMax float64) {
		t.Logf("%s: lost %.0f MiB, peak %.0f MiB, ratio %.2f (limit %.2f)", what, lost, peak, peak/lost, ratioMax)
		assert.LessOrEqual(t, peak/lost, ratioMax, what)
	}
	limit := diskUse{1.5, 1.5, 1.5}
	if *drillStorage == "memory" { // The reserve grows by 1.25 times the snapshots, and the lost servers had none yet.
		limit.all, limit.withoutFixed = 1.65, 2.5
	}
	check("without the reserve", lost.withoutReserve, peak.withoutReserve, limit.withoutReserve)
	check("without the reserve's fixed part", lost.withoutFixed, peak.withoutFixed, limit.withoutFixed)
	check("all files", lost.all, peak.all, limit.all)
}

// repeat calls work in the background, until stop has returned.
func (d drill) repeat(pause time.Duration, work func()) (stop func()) {
	ctx, cancel := context.WithCancel(d.ctx)
	var running sync.WaitGroup
	running.Go(func() {
		for work(); clock.Sleep(ctx, pause); {
			work()
		}
	})
	stop = func() { cancel(); running.Wait() }
	d.t.Cleanup(stop)
	return stop
}

func (d drill) get(shard *client.Client, key []byte) []byte {
	result, err := shard.Query(d.ctx, kv.Get(key))
	require.NoError(d.t, err)
	value, _, err := kv.DecodeGet(result)
	require.NoError(d.t, err)
	return value
}

// eachKey calls visit for the keys of the set "users", with the part of data that belongs there.
func (d drill) eachKey(data []byte, visit func(shard *client.Client, key, value []byte)) {
	set, err := d.client.Shards(d.ctx, "users")
	require.NoError(d.t, err)
	for i := range drillShards * drillKeys {
		visit(set.Shard(i/drillKeys), fmt.Append(nil, i), data[i*drillValueBytes:][:drillValueBytes])
	}
}

func (d drill) requireData(data []byte) {
	d.eachKey(data, func(shard *client.Client, key, value []byte) {
		require.True(d.t, slices.Equal(value, d.get(shard, key)), "key %s", key)
	})
}

// fillAndLose fills and archives the set "users", and kills the servers. The full backups precede the data, so no
// snapshot enlarges a server.
func (d drill) fillAndLose(data []byte) {
	d.must("init", d.path)
	for _, m := range d.conf.Members {
		d.start(m.ID)
	}
	d.must("member", "wait", d.path)
	d.must("shards", "create", d.path, "users", "--count", fmt.Sprint(drillShards))
	archiveUntil := func(done func(commandResult) bool) {
		archiver := d.begin("archive", d.path, drillBucket)
		defer archiver.kill()
		for !done(oarlock(d.t, "backup", "--from-archive", drillBucket, "-")) {
			require.True(d.t, clock.Sleep(d.ctx, 5*time.Second), "%s", archiver.log)
		}
	}
	archiveUntil(func(r commandResult) bool {
		return strings.Contains(r.stderr, fmt.Sprintf("wrote %d groups", drillShards+2))
	})
	d.eachKey(data, func(shard *client.Client, key, value []byte) {
		_, err := shard.Propose(d.ctx, kv.Put(key, value))
		require.NoError(d.t, err)
	})
	archiveUntil(func(r commandResult) bool {
		for shard := range slices.Chunk(data, drillKeys*drillValueBytes) {
			if !strings.Contains(r.stdout, string(shard[len(shard)-16:])) {
				return false
			}
		}
		return true
	})
	d.stop()
}

func TestSixLostServersAndADeletedSetReturnFromS3(t *testing.T) {
	slowtest.Mark(t)
	if *drillStorage == "" {
		t.Skip("it takes minutes: `make test-s3` runs it")
	}
	ctx, cancel := context.WithTimeout(t.Context(), time.Hour) // A busy machine needs more than 20 minutes.
	defer cancel()
	t.Setenv("AWS_ENDPOINT_URL_S3", "") // It would take precedence over the test's server.
	t.Setenv("AWS_SESSION_TOKEN", "")
	for name, value := range s3test.Start(ctx, t, rand.Text()) {
		t.Setenv(name, value)
	}
	old, data := newDrill(ctx, t), make([]byte, drillShards*drillKeys*drillValueBytes)
	_, _ = rand.Read(data)
	old.fillAndLose(data)
	lost := old.measure(diskUse{math.Inf(1), math.Inf(1), math.Inf(1)}, math.Min)

	d, peak := newDrill(ctx, t), diskUse{}
	stopMeasuring := d.repeat(200*time.Millisecond, func() { peak = d.measure(peak, math.Max) })
	d.must("init", d.path, "--member", "1", "--from-backup", drillBucket, "--without-shards")
	d.start(1)
	for _, m := range d.conf.Members[1:] {
		d.must("join", d.path, formatID(m.ID))
		d.start(m.ID).awaitLog("data in")
	}
	d.must("member", "add", d.path, "2", "3", "4", "5", "6")
	rollback := []string{"rollback", d.path, drillBucket, "--shards", "users", "--other-cluster", "--confirm", d.conf.Cluster.String()}
	began := time.Now()
	d.finish(d.begin(rollback...))
	t.Logf("the rollback took %v", time.Since(began))
	d.must("balance", d.path)
	d.requireData(data)
	stopMeasuring()
	checkDiskUse(t, lost, peak)

	orders, err := d.client.CreateShards(ctx, "orders", client.ShardOptions{Kind: kvKind, Count: 4})
	require.NoError(t, err)
	written := 0
	stopLoad := d.repeat(5*time.Millisecond, func() {
		_, err := orders.Shard(written%4).Propose(ctx, kv.Append([]byte("load"), []byte("x")))
		assert.NoError(t, err)
		written++
	})
	d.must("shards", "delete", d.path, "users", "--confirm", "users")
	rolling := d.begin(rollback...)
	eventually(t, "the set exists again", func() error {
		_, err := d.client.Shards(ctx, "users")
		return err
	})
	d.requireData(data) // Each read waits for its shard.
	d.finish(rolling)
	stopLoad()
	t.Logf("%d writes during the rollback", written)
	for _, shard := range orders.All() {
		written -= len(d.get(shard, []byte("load")))
	}
	require.Zero(t, written)
}
