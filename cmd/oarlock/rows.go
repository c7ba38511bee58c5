package main

import (
	"bufio"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"github.com/oarlock/oarlock/client"
	"github.com/oarlock/oarlock/cmd/oarlock/internal/tables"
	"github.com/oarlock/oarlock/internal/admin"
	"github.com/oarlock/oarlock/internal/text/shell"
	"github.com/oarlock/oarlock/internal/wire"
)

// rowsCommand holds the flags and the state of `oarlock rows`.
type rowsCommand struct {
	group     groupFlag
	shards    string
	limit     uint64
	follows   bool
	timeout   time.Duration
	selection tables.Selection
	failed    map[string]bool // see admin.Admin.Rows
}

func newRows() *cobra.Command {
	r := rowsCommand{failed: map[string]bool{}}
	c := &cobra.Command{
		Use: "rows [TABLE [KEY...]]", Short: "Print the tables of a Go model or a Python class", Args: cobra.ArbitraryArgs,
		Long: "Without TABLE, lists the tables with their sizes. Otherwise prints rows in the order of their keys, one JSON\n" +
			"object per line. Each page of up to 1000 rows is a separate linearizable read. The command needs admin rights.\n\n" +
			"  oarlock rows Orders a17                        one row\n" +
			"  oarlock rows Orders --prefix a --limit 0       all rows whose keys begin with a\n" +
			"  oarlock rows Visits ada                        the rows whose keys have ada as their first part\n" +
			"  oarlock rows Visits --from '[\"ada\", \"2031-02-03\"]' --to bob\n\n" +
			"Write a key as plain text, or in JSON as the command prints it. You may leave out its last parts. Write --\n" +
			"before a KEY that begins with a dash and is not a number.\n\n" +
			"For a UUID or another key of a fixed size, --prefix takes hexadecimal digits. Write text that looks like\n" +
			"such digits as '{\"text\": \"CA\"}'.\n\n" +
			"With --shards, the command asks every shard of the set, and each row names its shard.\n\n" +
			"With --follow, the command prints {\"reset\": true}, all selected rows, and {\"listed\": true}. It then prints\n" +
			"each change with the index of its entry, until you interrupt it. It begins again with a reset after a rollback or\n" +
			"an upgrade, if it falls behind, and if its server fails while the program declares no watch of the table.\n\n" +
			"Exit status 1: there is no row with that KEY.\n" +
			"Exit status 2: the arguments are wrong, or there is no such table.\n" +
			"Exit status 5: there was no result within --timeout, or the request was refused.",
		RunE: r.run,
	}
	c.Flags().String("prefix", "", "print only the rows whose keys begin with `KEY`, which may end within a string")
	c.Flags().String("from", "", "begin at `KEY`")
	c.Flags().String("after", "", "begin after `KEY`")
	c.Flags().String("to", "", "end before `KEY`")
	c.Flags().Uint64Var(&r.limit, "limit", 100, "maximum number of rows (0: all)")
	c.Flags().BoolVar(&r.follows, "follow", false, "print all selected rows, and then each of their changes")
	c.Flags().StringVar(&r.shards, "shards", "", "read all shards of this `SET`")
	c.Flags().DurationVar(&r.timeout, "timeout", 10*time.Second, "how long to keep retrying each request")
	r.group.addTo(c, groupShownHelp)
	return c
}

func (r *rowsCommand) readArguments(c *cobra.Command, given []string) error {
	s := &r.selection
	for name, word := range map[string]**string{"prefix": &s.Prefix, "from": &s.From, "after": &s.After, "to": &s.To} {
		if flag := c.Flag(name); flag.Changed {
			*word = new(flag.Value.String())
		}
	}
	switch {
	case r.shards != "" && r.group.isSet():
		return withCode(exitUsage, errors.New("--shards and --group exclude each other"))
	case r.follows && c.Flag("limit").Changed:
		return withCode(exitUsage, errors.New("--follow and --limit exclude each other"))
	case len(given) == 0 && (!s.IsEmpty() || r.follows):
		return withCode(exitUsage, fmt.Errorf("TABLE is missing; usage: %s", c.UseLine()))
	case len(given) > 0 && addressesIn(given[0]) != nil:
		return withCode(exitUsage, fmt.Errorf("%q is not the name of a table; write -c before an address", given[0]))
	case len(given) > 0:
		s.Key = given[1:]
	}
	return nil
}

func (r *rowsCommand) run(c *cobra.Command, given []string) (err error) {
	if err := r.readArguments(c, given); err != nil {
		return err
	}
	if err := prepareTarget(c, configFlag(c)); err != nil {
		return err
	}
	conf, err := target{path: configFlag(c), timeout: r.timeout, redirects: true, exit: exitNoResult}.load(c.Context())
	if err != nil {
		return err
	}
	cluster, err := newAdminClient(conf, r.group.id)
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, cluster.Close()) }()
	ctx, stop := signalContext(c.Context())
	defer stop()
	preferCommonestHistory(conf, cluster, r.timeout)
	groups, err := r.findGroups(ctx, cluster)
	out := bufio.NewWriter(dataOut)
	if err == nil && len(given) == 0 {
		err = printTables(ctx, out, groups)
	} else if err == nil {
		err = r.printRows(ctx, out, groups, given[0])
	}
	return errors.Join(r.explain(err), out.Flush())
}

// explain gives an error its exit status.
func (r *rowsCommand) explain(err error) error {
	lacksTable := errors.Is(err, tables.ErrNoTable) || errors.Is(err, tables.ErrNoModel)
	switch {
	case errors.As(err, new(*exitError)):
		return err
	case lacksTable && r.shards == "" && !r.group.isSet():
		return withCode(exitUsage, fmt.Errorf("%w. This is group 1; choose others with --shards or --group", err))
	case lacksTable:
		return withCode(exitUsage, err)
	case errors.Is(err, client.ErrNoShards):
		return withCode(exitUsage, fmt.Errorf("%w; `oarlock shards list` shows the sets", err))
	}
	return withCode(exitNoResult, err)
}

func (r *rowsCommand) findGroups(ctx context.Context, cluster *client.Client) (groups []tables.Source, err error) {
	if r.shards == "" {
		return []tables.Source{r.sourceOf(cluster, "")}, nil
	}
	ctx, cancel := context.WithTimeout(ctx, r.timeout)
	defer cancel()
	set, err := cluster.Shards(ctx, r.shards)
	if err != nil {
		return nil, err
	}
	for number, shard := range set.All() {
		groups = append(groups, r.sourceOf(shard, fmt.Sprintf("shard %s/%d: ", r.shards, number)))
	}
	return groups, nil
}

func (r *rowsCommand) sourceOf(group *client.Client, errorPrefix string) tables.Source {
	return func(ctx context.Context, request wire.RowsRequest) (wire.ClientRows, error) {
		ctx, cancel := context.WithTimeout(ctx, r.timeout)
		defer cancel()
		page, err := admin.Of(group).Rows(ctx, request, r.failed)
		if err != nil {
			err = fmt.Errorf("%s%w", errorPrefix, err)
		}
		return page, err
	}
}

func printTables(ctx context.Context, out io.Writer, groups []tables.Source) error {
	sizes, err := tables.Sizes(ctx, groups)
	if err == nil && len(sizes) == 0 {
		return fmt.Errorf("%w; `oarlock state save` shows a state without tables", tables.ErrNoTable)
	}
	for i := 0; i < len(sizes) && err == nil; i++ {
		name, _ := json.Marshal(sizes[i].Name) // A string always has an encoding.
		_, err = fmt.Fprintf(out, `{"table": %s, "rows": %d, "bytes": %d}`+"\n", name, sizes[i].Rows, sizes[i].Bytes)
	}
	return err
}

func (r *rowsCommand) printRows(ctx context.Context, out *bufio.Writer, groups []tables.Source, name string) error {
	table, err := tables.Describe(ctx, groups, name)
	if err != nil {
		return err
	}
	span := wire.RowsRequest{Table: name, Limit: r.limit}
	isOneKey, err := r.selection.Narrow(table, &span)
	if err != nil {
		return withCode(exitUsage, err)
	}
	if r.follows {
		return r.followRows(ctx, out, groups, span)
	}
	var last string
	more, err := tables.Scan(ctx, groups, span, func(row tables.Row) error {
		last = row.Key
		_, err := fmt.Fprintf(out, `{%s"key": %s, "row": %s}`+"\n", r.shardField(row.Group), row.Key, row.Row)
		return withCode(exitFailed, err)
	})
	switch {
	case err != nil:
		return err
	case isOneKey && last == "":
		return withCode(exitFailed, fmt.Errorf("%s has no row with the key %q", name, strings.Join(r.selection.Key, " ")))
	case more && out.Flush() == nil: // The caller reports a failed write.
		fmt.Fprintf(verbatim(stderr), "there are more rows: pass --limit 0, or --after %s\n", shell.Word(last))
	}
	return nil
}

// shardField begins the JSON of a line.
func (r *rowsCommand) shardField(number int) string {
	if r.shards == "" {
		return ""
	}
	return fmt.Sprintf(`"shard": %d, `, number)
}
