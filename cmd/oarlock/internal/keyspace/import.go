package keyspace

import (
	"context"
	"fmt"
	"io"
	"sync"
	"time"

	"github.com/oarlock/oarlock/client"
	"github.com/oarlock/oarlock/statemachine/kv"
)

// Import writes the key-value pairs in a file to the cluster, and returns their number. A key expires after its own
// lifetime, or after ttl if that is shorter and not 0.
// Check the file with ReadPairs first, because Import writes the lines that come before an invalid one.
func (s Space) Import(ctx context.Context, file io.Reader, ttl time.Duration) (written int, err error) {
	im := &importer{keys: s, ttl: ttl}
	if err = ReadPairs(file, func(line int, pair Pair) error { return im.add(ctx, line, pair) }); err == nil {
		err = im.flush(ctx)
	}
	return im.writtenLines, err
}

const (
	importLinesMax = 256     // lines in one batch; a session allows this many concurrent commands
	importBytesMax = 4 << 20 // bytes in one batch
)

// importer writes lines in batches. The lines of a batch are written concurrently and in any order, so a batch never
// contains the same key twice.
type importer struct {
	ttl          time.Duration
	keys         Space
	batchKeys    map[string]bool // the keys in the current batch
	pairs        []Pair
	lineNumbers  []int
	batchBytes   int
	writtenLines int // the number of lines written so far
}

func (im *importer) add(ctx context.Context, line int, pair Pair) error {
	size := len(pair.Key) + len(pair.Value)
	if im.batchKeys[string(pair.Key)] || len(im.pairs) == importLinesMax || im.batchBytes+size > importBytesMax {
		if err := im.flush(ctx); err != nil {
			return err
		}
	}
	if im.batchKeys == nil {
		im.batchKeys = make(map[string]bool)
	}
	im.batchKeys[string(pair.Key)] = true
	im.pairs, im.lineNumbers, im.batchBytes = append(im.pairs, pair), append(im.lineNumbers, line), im.batchBytes+size
	return nil
}

func (im *importer) flush(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, im.keys.Timeout)
	defer cancel()
	failed := make([]error, len(im.pairs))
	var running sync.WaitGroup
	for i, pair := range im.pairs {
		if im.ttl != 0 && (pair.TTL == 0 || im.ttl < pair.TTL) {
			pair.TTL = im.ttl
		}
		running.Go(func() {
			failed[i] = im.keys.use(im.keys.ShardOf(pair.Key), func(c *client.Client) error {
				result, err := c.Propose(ctx, kv.PutExpiring(pair.Key, pair.Value, int64(pair.TTL)))
				if err == nil {
					_, err = kv.DecodePut(result)
				}
				return err
			})
		})
	}
	running.Wait()
	for i, err := range failed {
		if err != nil {
			first, last := im.lineNumbers[0], im.lineNumbers[len(im.lineNumbers)-1]
			written := fmt.Sprintf("some of lines %d to %d may have been written", first, last)
			if im.writtenLines > 0 {
				written = fmt.Sprintf("all lines before line %d were written, and %s", first, written)
			}
			return fmt.Errorf("line %d: %w; %s; import the same file again", im.lineNumbers[i], err, written)
		}
	}
	im.writtenLines += len(im.pairs)
	clear(im.batchKeys)
	im.pairs, im.lineNumbers, im.batchBytes = im.pairs[:0], im.lineNumbers[:0], 0
	return nil
}
