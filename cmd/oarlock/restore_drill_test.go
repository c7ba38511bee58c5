package main

import (
	"context"
	"crypto/rand"
	"errors"
	"flag"
	"fmt"
	"io/fs"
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
	"github.com/oarlock/oarlock/internal/remote"
	"github.com/oarlock/oarlock/statemachine/kv"
)

var drillStorage = flag.String("drill", "", "run the restore drill with this kv.storage: memory or disk")

const drillShards, drillKeys, drillValueBytes = 64, 16, 96 << 10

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

// sizes returns the bytes in each data directory, including its reserve.
func (d drill) sizes() []int64 {
	sizes := make([]int64, len(d.conf.Members))
	for i, m := range d.conf.Members {
		assert.NoError(d.t, filepath.Walk(d.conf.DataDir(m), func(_ string, info fs.FileInfo, err error) error {
			if err == nil && !info.IsDir() {
				sizes[i] += info.Size()
			} else if errors.Is(err, fs.ErrNotExist) {
				return nil
			}
			return err
		}))
	}
	return sizes
}

// repeat calls work in the background, until stop has returned.
func (d drill) repeat(pause time.Duration, work func()) (stop func()) {
	ctx, cancel := context.WithCancel(d.ctx)
	var running sync.WaitGroup
	running.Go(func() {
		for work(); remote.Sleep(ctx, pause); {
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

func TestSixLostServersAndADeletedSetReturnFromS3(t *testing.T) {
	if *drillStorage == "" {
		t.Skip("it takes minutes: `make test-s3` runs it")
	}
	const bucket = "s3://bucket/drill"
	ctx, cancel := context.WithTimeout(t.Context(), 20*time.Minute)
	defer cancel()
	t.Setenv("AWS_ENDPOINT_URL_S3", "") // It would take precedence over the test's server.
	t.Setenv("AWS_SESSION_TOKEN", "")
	for name, value := range s3test.Start(ctx, t, rand.Text()) {
		t.Setenv(name, value)
	}
	old := newDrill(ctx, t)
	old.must("init", old.path)
	for _, m := range old.conf.Members {
		old.start(m.ID)
	}
	old.must("member", "wait", old.path)
	old.must("shards", "create", old.path, "users", "--count", fmt.Sprint(drillShards))
	data := make([]byte, drillShards*drillKeys*drillValueBytes)
	_, _ = rand.Read(data)
	old.eachKey(data, func(shard *client.Client, key, value []byte) {
		_, err := shard.Propose(ctx, kv.Put(key, value))
		require.NoError(t, err)
	})
	archiver := old.begin("archive", old.path, bucket) // Only the replicas that serve its full backups get a snapshot.
	for !strings.Contains(oarlock(t, "backup", "--from-archive", bucket, "-").stderr, fmt.Sprintf("wrote %d groups", drillShards+2)) {
		require.True(t, remote.Sleep(ctx, 10*time.Second), "%s", archiver.log)
	}
	archiver.kill()
	old.stop()
	lost := old.sizes()

	d, peak := newDrill(ctx, t), int64(0)
	stopMeasuring := d.repeat(200*time.Millisecond, func() { peak = max(peak, slices.Max(d.sizes())) })
	d.must("init", d.path, "--member", "1", "--from-backup", bucket, "--without-shards")
	d.start(1)
	for _, m := range d.conf.Members[1:] {
		d.must("join", d.path, formatID(m.ID))
		d.start(m.ID).awaitLog("data in")
	}
	d.must("member", "add", d.path, "2", "3", "4", "5", "6")
	rollback := []string{"rollback", d.path, bucket, "--shards", "users", "--other-cluster", "--confirm", d.conf.Cluster.String()}
	began := time.Now()
	d.must(rollback...)
	t.Logf("the rollback took %v", time.Since(began))
	d.must("balance", d.path)
	d.requireData(data)
	stopMeasuring()
	var total int64
	for _, size := range lost {
		total += size
	}
	ratio := float64(peak) * 6 / float64(total)
	t.Logf("bytes of the lost servers: %d; of the new ones: %d; peak: %d, or %.2f times the average lost one", lost, d.sizes(), peak, ratio)
	assert.LessOrEqual(t, ratio, 1.5)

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
	require.Zero(t, rolling.awaitExit(), "%s", rolling.log)
	stopLoad()
	t.Logf("%d writes during the rollback", written)
	for _, shard := range orders.All() {
		written -= len(d.get(shard, []byte("load")))
	}
	require.Zero(t, written)
}
