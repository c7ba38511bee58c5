package main

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"strconv"
	"strings"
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
			"up to 10000 keys or 1 MiB; each page is a separate linearizable read.\n\n" +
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
		return f.runWithClient(func(ctx context.Context, c *client.Client, a []string) error { return s.printKeys(ctx, f, c, a, after) })(cmd, a)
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

func (s *scanFlags) printKeys(ctx context.Context, f *kvFlags, c *client.Client, a []string, after string) (err error) {
	out := bufio.NewWriter(dataOut)
	defer func() { err = errors.Join(err, out.Flush()) }()
	p := &keyScanner{flags: f, client: c, limit: s.limit}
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

// keyScanner reads key-value pairs in key order, one page at a time.
type keyScanner struct {
	flags   *kvFlags
	client  *client.Client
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

func (p *keyScanner) forEachPair(ctx context.Context, each func(kv.Pair) error) error {
	for left := p.limit; ; {
		size := kv.ScanLimitMax
		if p.limit > 0 {
			size = min(size, left)
		}
		pairs, more, err := p.fetchPage(ctx, size)
		if err != nil {
			return err
		}
		for _, pair := range pairs {
			if err := each(pair); err != nil {
				return err
			}
			p.from = string(pair.Key) + "\x00"
		}
		left -= len(pairs)
		if p.hasMore = more; !more || p.limit > 0 && left == 0 {
			return nil
		}
	}
}

func (p *keyScanner) fetchPage(ctx context.Context, size int) ([]kv.Pair, bool, error) {
	ctx, cancel := context.WithTimeout(ctx, p.flags.timeout)
	defer cancel()
	result, err := p.client.Query(ctx, kv.Scan([]byte(p.from), p.to, size))
	if err != nil {
		return nil, false, err
	}
	pairs, more, err := kv.DecodeScan(result)
	if err == nil && more && len(pairs) == 0 {
		err = errors.New("the server returned no keys, although it reported that more remain")
	}
	return pairs, more, err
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
