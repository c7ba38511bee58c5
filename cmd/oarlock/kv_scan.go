package main

import (
	"bufio"
	"bytes"
	"context"
	"errors"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"sync"
	"unicode"
	"unicode/utf8"

	"github.com/spf13/cobra"

	"github.com/oarlock/oarlock/client"
	"github.com/oarlock/oarlock/statemachine/kv"
)

// scanFlags are the flags of kv scan.
type scanFlags struct {
	after  string
	limit  int
	values bool
}

func newScan(f *kvFlags) *cobra.Command {
	s := &scanFlags{}
	c := &cobra.Command{
		Use: "scan [PREFIX]", Short: "List keys in order", Args: optionalArgs("PREFIX"),
		Long: "Lists the keys that begin with PREFIX, or all keys, in byte order. If there are more keys than --limit,\n" +
			"the last line on standard error shows the --after value to continue with. Keys are fetched in pages of\n" +
			"up to 10000 keys or 1 MiB; each page is a separate linearizable read. With --shards, each shard has its\n" +
			"own pages, so the list can show a later write without an earlier one. If a shard does not answer, the\n" +
			"command fails.\n\n" +
			"A key or value that is not printable text, or begins with a quotation mark, is printed as a quoted Go\n" +
			"string: \"a\\x00b\". --after accepts a key with or without this quoting.",
	}
	c.Flags().IntVar(&s.limit, "limit", 1000, "maximum number of keys (0: all)")
	c.Flags().StringVar(&s.after, "after", "", "list only the keys after this one")
	c.Flags().BoolVar(&s.values, "values", false, "print the values too, after a tab")
	c.RunE = func(cmd *cobra.Command, a []string) error {
		after, err := unquoteKey(s.after)
		switch {
		case err != nil:
			return withCode(exitUsage, fmt.Errorf("--after %s: %w", s.after, err))
		case s.limit < 0:
			return withCode(exitUsage, fmt.Errorf("--limit %d is negative", s.limit))
		}
		return f.runWithKeyspace(func(ctx context.Context, k keyspace, a []string) error { return s.printKeys(ctx, f, k, a, after) })(cmd, a)
	}
	return c
}

// optionalArgs is like exactArgs, but the arguments may be omitted.
func optionalArgs(names ...string) cobra.PositionalArgs {
	return func(c *cobra.Command, given []string) error {
		if len(given) <= len(names) {
			return nil
		}
		return exactArgs(names...)(c, given)
	}
}

func (s *scanFlags) printKeys(ctx context.Context, f *kvFlags, k keyspace, a []string, after string) (err error) {
	out := bufio.NewWriter(dataOut)
	defer func() { err = errors.Join(err, out.Flush()) }()
	p := &keyScanner{flags: f, keys: k, limit: s.limit}
	p.restrictToPrefix(a)
	if after != "" {
		p.from = max(p.from, after+"\x00")
	}
	last := ""
	err = p.forEachPair(ctx, func(pair kv.Pair) error {
		last = quoteKey(pair.Key)
		line := last
		if s.values {
			line += "\t" + quoteKey(pair.Value)
		}
		_, err := out.WriteString(line + "\n")
		return err
	})
	if err == nil && p.hasMore {
		fmt.Fprintf(stderr, "there are more keys: --after %s\n", quoteForShell(last))
	}
	return err
}

// keyScanner reads key-value pairs in key order. It merges the shards, and holds one page of each.
type keyScanner struct {
	flags   *kvFlags
	keys    keyspace
	from    string
	to      []byte // nil means no upper bound
	limit   int    // 0 means no limit
	hasMore bool   // true if keys remain beyond the limit
}

// restrictToPrefix limits the scan to the PREFIX argument, if it was given.
func (p *keyScanner) restrictToPrefix(a []string) {
	if len(a) > 0 {
		from, to := kv.PrefixRange([]byte(a[0]))
		p.from, p.to = string(from), to
	}
}

const (
	scanKeysMax    = 1 << 16 // keys in the pages of all shards together
	scanReadersMax = 32      // shards that are asked for their first page at a time
)

// shardPage is the part of a shard's keys that was fetched and not yet passed on.
type shardPage struct {
	shard int
	pairs []kv.Pair
	more  bool // the shard has keys after these
}

func (p *keyScanner) forEachPair(ctx context.Context, each func(kv.Pair) error) error {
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
		if page.pairs = page.pairs[1:]; done == p.limit {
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

// fetchPage fills a page with the shard's keys that begin at from. done is the number of keys that were passed on.
func (p *keyScanner) fetchPage(ctx context.Context, page *shardPage, from string, done int) error {
	size := min(kv.ScanLimitMax, scanKeysMax/p.keys.count())
	if left := min(p.limit-done, scanKeysMax); p.limit > 0 {
		size = min(size, left, 1+4*left/p.keys.count()) // four times its share is nearly always enough
	}
	ctx, cancel := context.WithTimeout(ctx, p.flags.timeout)
	defer cancel()
	return p.keys.use(page.shard, func(c *client.Client) error {
		result, err := c.Query(ctx, kv.Scan([]byte(from), p.to, size))
		if err != nil {
			return err
		}
		page.pairs, page.more, err = kv.DecodeScan(result)
		if err == nil && page.more && len(page.pairs) == 0 {
			err = errors.New("the server returned no keys, although it reported that more remain")
		}
		return err
	})
}

// quoteKey returns printable text unchanged, and anything else as a quoted Go string.
func quoteKey(b []byte) string {
	text := string(b)
	odd := func(r rune) bool { return !unicode.IsPrint(r) }
	if !utf8.Valid(b) || strings.HasPrefix(text, `"`) || strings.ContainsFunc(text, odd) {
		return strconv.Quote(text)
	}
	return text
}

// unquoteKey reverses quoteKey.
func unquoteKey(text string) (string, error) {
	if !strings.HasPrefix(text, `"`) {
		return text, nil
	}
	key, err := strconv.Unquote(text)
	if err != nil {
		err = errors.New(`a key that begins with a quotation mark must be written as a Go string, like "\"a\""`)
	}
	return key, err
}

// quoteForShell quotes an argument for a shell.
func quoteForShell(word string) string { return "'" + strings.ReplaceAll(word, "'", `'\''`) + "'" }
