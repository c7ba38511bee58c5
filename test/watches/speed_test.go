//go:build unix

package watches

import (
	"context"
	"fmt"
	"iter"
	"log/slog"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock"
	"github.com/oarlock/oarlock/internal/testcluster"
)

type texts struct{ Rows oarlock.Table[string, string] }

const (
	benchWriters  = 32
	benchPrefixes = 200
)

func benchPrefix(i int) string { return fmt.Sprintf("%03d/", i%benchPrefixes) }

func processorTime(b *testing.B) time.Duration {
	var usage syscall.Rusage
	require.NoError(b, syscall.Getrusage(syscall.RUSAGE_SELF, &usage))
	return time.Duration(usage.Utime.Nano() + usage.Stime.Nano())
}

// BenchmarkWatchedWrites reports the processor time of one node, its writers and its readers for each update of a row of 1 KiB.
//
//	go test ./test/watches -run '^$' -bench WatchedWrites -benchtime 50000x
func BenchmarkWatchedWrites(b *testing.B) {
	b.Run("unwatched", func(b *testing.B) { benchmarkWrites(b, false, 0, nil) })
	b.Run("no readers", func(b *testing.B) { benchmarkWrites(b, true, 0, nil) })
	b.Run("200 readers of a prefix each", func(b *testing.B) { benchmarkWrites(b, true, 1, benchPrefix) })
	b.Run("200 readers of all rows", func(b *testing.B) { benchmarkWrites(b, true, benchPrefixes, func(int) string { return "" }) })
}

// benchmarkWrites starts a reader for each prefix, unless prefixOf is nil.
func benchmarkWrites(b *testing.B, isDeclared bool, readersOfARow int, prefixOf func(reader int) string) {
	model, text := oarlock.ModelOf(&texts{}), strings.Repeat("x", 1024)
	put := oarlock.NewCommand(model, "put", func(s *texts, _ oarlock.Entry, row [2]string) (bool, error) {
		s.Rows.Put(row[0], row[1])
		return true, nil
	})
	var watch *oarlock.Watch[string, string, string]
	if isDeclared {
		watch = oarlock.NewWatch(model, "rows", "Rows", func(s *texts, prefix string) oarlock.Range[string, string] {
			return s.Rows.StartsWith(prefix, 1)
		})
	}
	var readers, listings sync.WaitGroup
	defer readers.Wait()
	ctx, cancel := context.WithCancel(b.Context())
	defer cancel()
	o := oarlock.Options{Cluster: "bench", ID: 1, Dir: testcluster.MemoryDir(b), Machine: model.New(), Logger: slog.New(slog.DiscardHandler)}
	node, err := oarlock.Run(ctx, o, oarlock.Member{ID: 1, Address: testcluster.Address(b)})
	require.NoError(b, err)
	b.Cleanup(func() { require.NoError(b, node.Close()) })
	write := func(count int) {
		var writers sync.WaitGroup
		for w := range benchWriters {
			writers.Go(func() {
				for i := w; i < count; i += benchWriters {
					_, err := put.Propose(ctx, node, [2]string{fmt.Sprint(benchPrefix(i), i/benchPrefixes%5), text})
					assert.NoError(b, err)
				}
			})
		}
		writers.Wait()
	}
	write(5 * benchPrefixes)

	var delivered atomic.Int64
	for i := 0; prefixOf != nil && i < benchPrefixes; i++ {
		listings.Add(1)
		readers.Go(func() {
			countChanges(ctx, b, watch.Follow(ctx, node, prefixOf(i), oarlock.WatchOptions{}), listings.Done, &delivered)
		})
	}
	listings.Wait()
	began := processorTime(b)
	b.ResetTimer()
	write(b.N)
	testcluster.Wait(b, "all changes arrive", func() bool { return delivered.Load() == int64(b.N*readersOfARow) || b.Failed() })
	b.ReportMetric(float64(processorTime(b)-began)/float64(b.N), "cpu-ns/op")
}

func countChanges(ctx context.Context, b *testing.B, batches iter.Seq2[oarlock.Changes[string, string], error], listed func(), count *atomic.Int64) {
	isListed := false
	for batch, err := range batches {
		switch {
		case err != nil:
			assert.Error(b, ctx.Err(), err)
		case isListed:
			assert.False(b, batch.Reset, "a reader has fallen behind the history")
			count.Add(int64(len(batch.Rows)))
		case batch.Exact:
			isListed = true
			listed()
		}
	}
}
