package main

import (
	"bufio"
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"strconv"
	"strings"
	"unicode"
	"unicode/utf8"

	"github.com/spf13/cobra"

	"github.com/oarlock/oarlock/cmd/oarlock/internal/keyspace"
	"github.com/oarlock/oarlock/internal/text/shell"
)

// scanFlags are the flags of kv scan.
type scanFlags struct {
	after  string
	limit  int
	values bool
	json   bool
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
	c.Flags().BoolVar(&s.json, "json", false, "print one JSON object for each key")
	c.RunE = func(cmd *cobra.Command, a []string) error {
		after, err := unquoteKey(s.after)
		switch {
		case err != nil:
			return withCode(exitUsage, fmt.Errorf("--after %s: %w", s.after, err))
		case s.limit < 0:
			return withCode(exitUsage, fmt.Errorf("--limit %d is negative", s.limit))
		}
		return f.runWithKeyspace(func(ctx context.Context, k keyspace.Space, a []string) error { return s.printKeys(ctx, k, a, after) })(cmd, a)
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

func (s *scanFlags) printKeys(ctx context.Context, k keyspace.Space, a []string, after string) (err error) {
	out := bufio.NewWriter(dataOut)
	defer func() { err = errors.Join(err, out.Flush()) }()
	last := ""
	more, err := k.Scan(ctx, keyspace.Range{Prefix: cmp.Or(a...), After: after, Limit: s.limit}, func(pair keyspace.Pair) error {
		last = quoteKey(pair.Key)
		if s.json {
			line := keyspace.NewLine(pair)
			if !s.values {
				line.Value, line.ValueBase64 = nil, nil
			}
			return json.NewEncoder(out).Encode(line)
		}
		line := last
		if s.values {
			line += "\t" + quoteKey(pair.Value)
		}
		_, err := out.WriteString(line + "\n")
		return err
	})
	if err == nil && more {
		fmt.Fprintf(stderr, "there are more keys: --after %s\n", shell.Word(last))
	}
	return err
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
