package main

import (
	"bufio"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"os"
	"sync"
	"unicode/utf8"

	"github.com/spf13/cobra"

	"github.com/oarlock/oarlock/client"
	"github.com/oarlock/oarlock/statemachine/kv"
)

// kvLine is one JSON line of an export. A key or value that is not valid UTF-8 is stored in the base64 field.
type kvLine struct {
	Key         *string `json:"key,omitempty"`
	KeyBase64   []byte  `json:"key_base64,omitempty"`
	Value       *string `json:"value,omitempty"`
	ValueBase64 []byte  `json:"value_base64,omitempty"`
}

const linesHelp = "Each line is a JSON object with \"key\" and \"value\". Keys and values that are not UTF-8 are\n" +
	"base64-encoded in the fields \"key_base64\" and \"value_base64\"."

func newExport(f *kvFlags) *cobra.Command {
	c := &cobra.Command{
		Use: "export [PREFIX]", Short: "Print keys and values as JSON Lines", Args: optionalArgs("PREFIX"),
		Long: "Prints keys and their values in the format that `oarlock kv import` reads. If you give PREFIX, only the\n" +
			"keys that begin with it are printed.\n\n" + linesHelp + "\n\n" +
			"This is not a backup. Writes during the export may be missing, and lifetimes (--ttl) are not exported.\n" +
			"Use `oarlock backup` for a complete, consistent copy.\n\n" +
			"With --shards, the shards are read at different moments. If one does not answer, the export fails.",
	}
	c.RunE = f.runWithKeyspace(func(ctx context.Context, k keyspace, a []string) error {
		p := &keyScanner{flags: f, keys: k}
		p.restrictToPrefix(a)
		out := bufio.NewWriter(dataOut)
		lines := json.NewEncoder(out)
		lines.SetEscapeHTML(false)
		count := 0
		err := p.forEachPair(ctx, func(pair kv.Pair) error {
			count++
			return lines.Encode(encodeLine(pair))
		})
		if err = errors.Join(err, out.Flush()); err != nil {
			return fmt.Errorf("the export is incomplete: it ends after %d keys: %w", count, err)
		}
		return nil
	})
	return c
}

func encodeLine(pair kv.Pair) (l kvLine) {
	if utf8.Valid(pair.Key) {
		text := string(pair.Key)
		l.Key = &text
	} else {
		l.KeyBase64 = pair.Key
	}
	if utf8.Valid(pair.Value) {
		text := string(pair.Value)
		l.Value = &text
	} else {
		l.ValueBase64 = pair.Value
	}
	return l
}

func newImport(f *kvFlags) *cobra.Command {
	c := &cobra.Command{
		Use: "import FILE", Short: "Set keys from JSON Lines", Args: exactArgs("FILE"),
		Long: "Imports keys from FILE, or from standard input if FILE is -. Other keys are not changed.\n\n" + linesHelp + "\n\n" +
			"An object may also span several lines, and the objects may form a JSON list. The file is UTF-8 or UTF-16.\n\n" +
			"The command first checks all lines. If a line is invalid, nothing is written. If a write fails, the\n" +
			"error reports which lines were written. You can then import the same file again.\n\n" +
			"The import is not atomic: readers see the keys appear in any order.",
	}
	c.Flags().DurationVar(&f.ttl, "ttl", 0, "remove the keys after this long (0: never); the timer pauses while there is no leader")
	c.RunE = func(cmd *cobra.Command, a []string) (err error) {
		file, done, err := openImport(a[0])
		if err != nil {
			return withCode(exitUsage, err)
		}
		defer func() { err = errors.Join(err, done()) }()
		return f.runWithKeyspace(func(ctx context.Context, k keyspace, _ []string) error {
			if _, err := file.Seek(0, io.SeekStart); err != nil {
				return err
			}
			im := &importer{flags: f, keys: k}
			if err := forEachPair(file, func(line int, pair kv.Pair) error { return im.add(ctx, line, pair) }); err != nil {
				return err
			}
			if err := im.flush(ctx); err != nil {
				return err
			}
			_, err := fmt.Fprintf(stdout, "set %d keys\n", im.writtenLines)
			return err
		})(cmd, a)
	}
	return c
}

// openImport checks the whole input, and returns it as a file that can be read again. It copies standard input and pipes
// to a temporary file.
func openImport(name string) (file *os.File, done func() error, err error) {
	from := os.Stdin
	if name != "-" {
		if from, err = os.Open(name); err != nil {
			return nil, nil, err
		}
	}
	file, done = from, from.Close
	var input io.Reader = from
	if info, err := from.Stat(); err != nil || !info.Mode().IsRegular() || name == "-" {
		defer from.Close() //nolint:errcheck // The file was only read.
		if file, err = os.CreateTemp("", "oarlock-import-"); err != nil {
			return nil, nil, err
		}
		done = func() error { return errors.Join(file.Close(), os.Remove(file.Name())) }
		input = io.TeeReader(from, file)
	}
	if err := forEachPair(input, func(int, kv.Pair) error { return nil }); err != nil {
		if name == "-" {
			name = "standard input"
		}
		err = errors.Join(fmt.Errorf("%s: %w; nothing was written", name, err), done())
		return nil, nil, err
	}
	return file, done, nil
}

const (
	importLinesMax = 256     // lines in one batch; a session allows this many concurrent commands
	importBytesMax = 4 << 20 // bytes in one batch
)

// importer writes lines in batches. The lines of a batch are written concurrently and in any order, so a batch never
// contains the same key twice.
type importer struct {
	flags        *kvFlags
	keys         keyspace
	batchKeys    map[string]bool // the keys in the current batch
	pairs        []kv.Pair
	lineNumbers  []int
	batchBytes   int
	writtenLines int // the number of lines written so far
}

func (im *importer) add(ctx context.Context, line int, pair kv.Pair) error {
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
	ctx, cancel := context.WithTimeout(ctx, im.flags.timeout)
	defer cancel()
	failed := make([]error, len(im.pairs))
	var running sync.WaitGroup
	for i, pair := range im.pairs {
		running.Go(func() {
			failed[i] = im.keys.use(im.keys.shardOf(pair.Key), func(c *client.Client) error {
				result, err := c.Propose(ctx, kv.PutExpiring(pair.Key, pair.Value, int64(im.flags.ttl)))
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
