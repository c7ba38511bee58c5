package main

import (
	"bufio"
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"os"
	"strings"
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
			"Use `oarlock backup` for a complete, consistent copy.",
	}
	c.RunE = f.runWithClient(func(ctx context.Context, c *client.Client, a []string) error {
		p := &keyScanner{flags: f, client: c}
		p.restrictToPrefix(a)
		out := bufio.NewWriter(os.Stdout)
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

// parseLine decodes one line of an import, or returns an error that explains why the line is invalid.
func parseLine(line []byte) (pair kv.Pair, err error) {
	if !utf8.Valid(line) {
		return pair, errors.New(`the line is not UTF-8; use "key_base64" and "value_base64" for binary data`)
	}
	var l kvLine
	d := json.NewDecoder(bytes.NewReader(line))
	d.DisallowUnknownFields()
	if err := d.Decode(&l); err != nil {
		return pair, fmt.Errorf("the line is not a JSON object with a key and a value: %w", err)
	}
	if _, err := d.Token(); !errors.Is(err, io.EOF) {
		return pair, errors.New("there is extra text after the JSON object")
	}
	take := func(name string, text *string, binary []byte) []byte {
		switch {
		case (text == nil) == (binary == nil):
			err = errors.Join(err, fmt.Errorf("the object needs either %q or %q", name, name+"_base64"))
		case text == nil:
			return binary
		case strings.ContainsRune(*text, utf8.RuneError) && !bytes.ContainsRune(line, utf8.RuneError) &&
			!bytes.Contains(bytes.ToLower(line), []byte(`\ufffd`)):
			err = errors.Join(err, fmt.Errorf("%q contains half of a surrogate pair, which is not valid Unicode", name))
		default:
			return []byte(*text)
		}
		return nil
	}
	pair.Key, pair.Value = take("key", l.Key, l.KeyBase64), take("value", l.Value, l.ValueBase64)
	if len(pair.Key) > kv.KeyBytesMax || len(pair.Value) > kv.ValueBytesMax {
		err = errors.Join(err, fmt.Errorf("the key or value is too large: the key has %d bytes (maximum %d), the value has %d bytes (maximum %d)",
			len(pair.Key), kv.KeyBytesMax, len(pair.Value), kv.ValueBytesMax))
	}
	return pair, err
}

func newImport(f *kvFlags) *cobra.Command {
	c := &cobra.Command{
		Use: "import FILE", Short: "Set keys from JSON Lines", Args: exactArgs("FILE"),
		Long: "Imports keys from FILE, or from standard input if FILE is -. Other keys are not changed.\n\n" + linesHelp + "\n\n" +
			"The command first checks all lines. If a line is invalid, nothing is written. If a write fails, the\n" +
			"error reports which lines were written. You can then import the same file again.",
	}
	c.Flags().DurationVar(&f.ttl, "ttl", 0, "remove the keys after this long (0: never); the timer pauses while there is no leader")
	c.RunE = func(cmd *cobra.Command, a []string) (err error) {
		file, done, err := openSeekable(a[0])
		if err != nil {
			return withCode(exitUsage, err)
		}
		defer func() { err = errors.Join(err, done()) }()
		err = forEachLine(file, func(int, kv.Pair) error { return nil })
		if err != nil {
			return withCode(exitUsage, fmt.Errorf("%s: %w; nothing was written", a[0], err))
		}
		return f.runWithClient(func(ctx context.Context, c *client.Client, _ []string) error {
			if _, err := file.Seek(0, io.SeekStart); err != nil {
				return err
			}
			im := &importer{flags: f, client: c}
			if err := forEachLine(file, func(line int, pair kv.Pair) error { return im.add(ctx, line, pair) }); err != nil {
				return err
			}
			if err := im.flush(ctx); err != nil {
				return err
			}
			_, err := fmt.Printf("set %d keys\n", im.writtenLines)
			return err
		})(cmd, a)
	}
	return c
}

// openSeekable opens the input so that it can be read twice. Standard input and pipes are first copied to a temporary
// file.
func openSeekable(name string) (file *os.File, done func() error, err error) {
	from := os.Stdin
	if name != "-" {
		if from, err = os.Open(name); err != nil {
			return nil, nil, err
		}
		if info, err := from.Stat(); err == nil && info.Mode().IsRegular() {
			return from, from.Close, nil
		}
	}
	if file, err = os.CreateTemp("", "oarlock-import-"); err != nil {
		return nil, nil, err
	}
	done = func() error { return errors.Join(file.Close(), os.Remove(file.Name())) }
	_, err = io.Copy(file, from)
	if name != "-" {
		err = errors.Join(err, from.Close())
	}
	if err == nil {
		_, err = file.Seek(0, io.SeekStart)
	}
	if err != nil {
		return nil, nil, errors.Join(fmt.Errorf("reading %s: %w", name, err), done())
	}
	return file, done, nil
}

// lineBytesMax is large enough for the longest key and value, even if every byte is escaped as \u0000.
const lineBytesMax = 6*(kv.KeyBytesMax+kv.ValueBytesMax) + 1<<10

// forEachLine parses each non-empty line of a file and passes it to each. Line numbers start at 1.
func forEachLine(file io.Reader, each func(line int, pair kv.Pair) error) error {
	lines := bufio.NewScanner(file)
	lines.Buffer(nil, lineBytesMax)
	line := 0
	for lines.Scan() {
		line++
		if len(bytes.TrimSpace(lines.Bytes())) == 0 {
			continue
		}
		pair, err := parseLine(lines.Bytes())
		if err != nil {
			return fmt.Errorf("line %d: %w", line, err)
		}
		if err := each(line, pair); err != nil {
			return err
		}
	}
	if err := lines.Err(); err != nil {
		return fmt.Errorf("line %d: %w", line+1, err)
	}
	return nil
}

const (
	importLinesMax = 256     // lines in one batch; a session allows this many concurrent commands
	importBytesMax = 4 << 20 // bytes in one batch
)

// importer writes lines in batches. The lines of a batch are written concurrently and in any order, so a batch never
// contains the same key twice.
type importer struct {
	flags        *kvFlags
	client       *client.Client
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
			result, err := im.client.Propose(ctx, kv.PutExpiring(pair.Key, pair.Value, int64(im.flags.ttl)))
			if err == nil {
				_, err = kv.DecodePut(result)
			}
			failed[i] = err
		})
	}
	running.Wait()
	for i, err := range failed {
		if err != nil {
			return fmt.Errorf("line %d: %w; all lines before line %d were written, and some of lines %d to %d may also have been written; import the "+
				"same file again", im.lineNumbers[i], err, im.lineNumbers[0], im.lineNumbers[0], im.lineNumbers[len(im.lineNumbers)-1])
		}
	}
	im.writtenLines += len(im.pairs)
	clear(im.batchKeys)
	im.pairs, im.lineNumbers, im.batchBytes = im.pairs[:0], im.lineNumbers[:0], 0
	return nil
}
