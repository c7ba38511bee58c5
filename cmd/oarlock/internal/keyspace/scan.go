package keyspace

import (
	"bytes"
	"context"
	"errors"
	"slices"
	"sync"

	"github.com/oarlock/oarlock/client"
	"github.com/oarlock/oarlock/statemachine/kv"
)

// Range selects keys. The zero value selects all.
type Range struct {
	Prefix  string
	After   string // if not empty, only the keys after this one
	Limit   int    // 0 means no limit
	WithTTL bool   // also read the lifetimes; otherwise each Pair.TTL is 0
}

// Scan calls the callback for every pair in the range, in key order. more reports whether keys remain beyond the limit.
func (s Space) Scan(ctx context.Context, r Range, each func(Pair) error) (more bool, err error) {
	from, to := kv.PrefixRange([]byte(r.Prefix))
	p := &keyScanner{keys: s, from: string(from), to: to, limit: r.Limit, withTTL: r.WithTTL}
	if r.After != "" {
		p.from = max(p.from, r.After+"\x00")
	}
	err = p.forEachPair(ctx, each)
	return p.hasMore, err
}

// keyScanner merges the keys of all shards in order. It buffers one page of keys per shard.
type keyScanner struct {
	keys    Space
	from    string
	to      []byte // nil means no upper bound
	limit   int
	withTTL bool
	hasMore bool
}

const (
	scanKeysMax    = 1 << 16 // keys in the pages of all shards together
	scanReadersMax = 32      // shards that are asked for their first page at a time
)

// shardPage holds the pairs that were fetched from a shard but not yet passed to Scan's callback.
type shardPage struct {
	shard int
	pairs []Pair
	more  bool // the shard has keys after these
}

func (p *keyScanner) forEachPair(ctx context.Context, each func(Pair) error) error {
	pages, err := p.fetchFirstPages(ctx)
	if err != nil {
		return err
	}
	byFirstKey := func(a, b *shardPage) int { return bytes.Compare(a.pairs[0].Key, b.pairs[0].Key) }
	pages = slices.DeleteFunc(pages, func(page *shardPage) bool { return len(page.pairs) == 0 })
	slices.SortFunc(pages, byFirstKey)
	for done := 1; len(pages) > 0; done++ {
		page := pages[0]
		pair := page.pairs[0]
		if err := each(pair); err != nil {
			return err
		}
		page.pairs = page.pairs[1:]
		if done == p.limit {
			p.hasMore = len(pages) > 1 || len(page.pairs) > 0 || page.more
			return nil
		}
		if len(page.pairs) == 0 && page.more {
			if err := p.fetchPage(ctx, page, string(pair.Key)+"\x00", done); err != nil {
				return err
			}
		}
		if len(page.pairs) == 0 {
			pages = pages[1:]
			continue
		}
		place, _ := slices.BinarySearchFunc(pages[1:], page, byFirstKey)
		copy(pages, pages[1:place+1])
		pages[place] = page
	}
	return nil
}

// fetchFirstPages returns a page of every shard, or the first error.
func (p *keyScanner) fetchFirstPages(ctx context.Context) ([]*shardPage, error) {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	pages := make([]*shardPage, p.keys.count())
	var readers sync.WaitGroup
	var failed sync.Once
	var first error
	for reader := range min(scanReadersMax, len(pages)) {
		readers.Go(func() {
			for shard := reader; shard < len(pages); shard += scanReadersMax {
				pages[shard] = &shardPage{shard: shard}
				if err := p.fetchPage(ctx, pages[shard], p.from, 0); err != nil {
					failed.Do(func() { first = err })
					cancel()
					return
				}
			}
		})
	}
	readers.Wait()
	return pages, first
}

// fetchPage fills a page with the shard's keys, starting at the key `from`. done is the number of keys that the scan has
// already delivered.
func (p *keyScanner) fetchPage(ctx context.Context, page *shardPage, from string, done int) error {
	size := min(kv.ScanLimitMax, scanKeysMax/p.keys.count())
	if left := min(p.limit-done, scanKeysMax); p.limit > 0 {
		size = min(size, left, 1+4*left/p.keys.count()) // four times the average per shard is nearly always enough
	}
	ctx, cancel := context.WithTimeout(ctx, p.keys.Timeout)
	defer cancel()
	return p.keys.use(page.shard, func(c *client.Client) (err error) {
		read := readPage
		if p.withTTL {
			read = readPageWithTTL
		}
		page.pairs, page.more, err = read(ctx, c, []byte(from), p.to, size)
		if err == nil && page.more && len(page.pairs) == 0 {
			err = errors.New("the server returned no keys, although it reported that more remain")
		}
		return err
	})
}
