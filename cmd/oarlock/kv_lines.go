package main

import (
	"bufio"
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"os"

	"github.com/spf13/cobra"

	"github.com/oarlock/oarlock/cmd/oarlock/internal/keyspace"
)

const linesHelp = "Each line is a JSON object with \"key\" and \"value\". Keys and values that are not UTF-8 are\n" +
	"base64-encoded in the fields \"key_base64\" and \"value_base64\". A key with a lifetime has the time\n" +
	"that was left at the export in \"ttl\", such as \"1m30s\"."

func newExport(f *kvFlags) *cobra.Command {
	c := &cobra.Command{
		Use: "export [PREFIX]", Short: "Print keys and values as JSON Lines", Args: optionalArgs("PREFIX"),
		Long: "Prints keys and their values in the format that `oarlock kv import` reads. If you give PREFIX, only the\n" +
			"keys that begin with it are printed.\n\n" + linesHelp + "\n\n" +
			"This is not a backup. Writes during the export may be missing.\n" +
			"Use `oarlock backup` for a complete, consistent copy.\n\n" +
			"With --shards, the shards are read at different moments. If one does not answer, the export fails.",
	}
	c.RunE = f.runWithKeyspace(func(ctx context.Context, k keyspace.Space, a []string) error {
		out := bufio.NewWriter(dataOut)
		lines := json.NewEncoder(out)
		lines.SetEscapeHTML(false)
		count := 0
		_, err := k.Scan(ctx, keyspace.Range{Prefix: cmp.Or(a...), WithTTL: true}, func(pair keyspace.Pair) error {
			count++
			return lines.Encode(keyspace.NewLine(pair))
		})
		if err = errors.Join(err, out.Flush()); err != nil {
			return fmt.Errorf("the export is incomplete: it ends after %d keys: %w", count, err)
		}
		return nil
	})
	return c
}

func newImport(f *kvFlags) *cobra.Command {
	c := &cobra.Command{
		Use: "import FILE", Short: "Set keys from JSON Lines", Args: exactArgs("FILE"),
		Long: "Imports keys from FILE, or from standard input if FILE is -. Other keys are not changed.\n\n" + linesHelp + "\n\n" +
			"An object may also span several lines, and the objects may form a JSON list. The file is UTF-8, or\n" +
			"UTF-16 with a byte-order mark.\n\n" +
			"The command first checks all lines. If a line is invalid, nothing is written. If a write fails, the\n" +
			"error reports which lines were written. You can then import the same file again.\n\n" +
			"The import is not atomic: readers see the keys appear in any order.",
	}
	c.Flags().DurationVar(&f.ttl, "ttl", 0, "remove the keys after at most this long; the timer pauses while there is no leader")
	dryRun := c.Flags().Bool("dry-run", false, "check FILE, but change nothing")
	c.RunE = func(cmd *cobra.Command, a []string) (err error) {
		file, done, err := openImport(a[0])
		if err != nil {
			return withCode(exitUsage, err)
		}
		defer func() { err = errors.Join(err, done()) }()
		return f.runWithKeyspace(func(ctx context.Context, k keyspace.Space, _ []string) error {
			if *dryRun {
				fmt.Fprintln(stdout, dryRunOutcome)
				return nil
			}
			if _, err := file.Seek(0, io.SeekStart); err != nil {
				return err
			}
			written, err := k.Import(ctx, file, f.ttl)
			if err == nil {
				_, err = fmt.Fprintf(stdout, "set %d keys\n", written)
			}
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
	if err := keyspace.ReadPairs(input, func(int, keyspace.Pair) error { return nil }); err != nil {
		if name == "-" {
			name = "standard input"
		}
		err = errors.Join(fmt.Errorf("%s: %w; nothing was written", name, err), done())
		return nil, nil, err
	}
	return file, done, nil
}
