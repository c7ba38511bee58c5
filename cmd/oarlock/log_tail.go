package main

import (
	"bufio"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"log/slog"
	"strconv"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"github.com/oarlock/oarlock/client"
	"github.com/oarlock/oarlock/cmd/oarlock/internal/statetext"
	"github.com/oarlock/oarlock/feed"
	"github.com/oarlock/oarlock/internal/admin"
	"github.com/oarlock/oarlock/raft"
)

// tailer holds the flags and the state of `oarlock log tail`.
type tailer struct {
	from     string
	noFollow bool
	asJSON   bool
	timeout  time.Duration

	client *client.Client
	out    *bufio.Writer
	calls  *statetext.Calls
}

// feedLine is one JSON line of the feed.
type feedLine struct {
	Index   uint64  `json:"index"`
	Term    uint64  `json:"term"`
	Kind    string  `json:"kind"`
	Time    int64   `json:"time"`
	Chain   string  `json:"chain"`
	Command *[]byte `json:"command,omitempty"` // a pointer, so that an empty command is printed
	Refused bool    `json:"refused,omitempty"`
	Undone  bool    `json:"undone,omitempty"`

	Name      string          `json:"name,omitempty"`
	Arguments json.RawMessage `json:"arguments,omitempty"`
}

func newTail(group *groupFlag) *cobra.Command {
	var t tailer
	c := withConfigArg(&cobra.Command{
		Use: "tail [CONFIG]", Short: "Print the commands that a running cluster executes",
		Long: "Prints the cluster's feed: each executed command once, in order, and each rollback. Retries and other log\n" +
			"entries are omitted. The command runs until it is interrupted, and continues on another server after a\n" +
			"failure. It needs the right to read the feed (rights.feed).\n\n" +
			"A call of a model or a class is shown with its name and its arguments. If it was refused, the line has the\n" +
			"kind undone, or refused if the command may have changed the state.\n\n" +
			"--json prints one object per line, with the fields index, term, kind (command or rollback), time (cluster\n" +
			"time in nanoseconds), chain (a hash of the log up to the entry) and command (in base64). A refused\n" +
			"command also has the field refused, and undone if it has changed nothing. A call also has name and arguments.\n\n" +
			"Exit status 1: the feed does not have the index, or the cluster has lost printed entries.\n" +
			"Exit status 5: there was no response within --timeout, or the request was refused.",
	}, func(c *cobra.Command, path string, _ []string) (err error) {
		from, err := t.startIndex()
		if err != nil {
			return err
		}
		conf, err := target{path: path, timeout: t.timeout, redirects: true, exit: exitNoResult}.load(c.Context())
		if err != nil {
			return err
		}
		if t.client, err = newAdminClient(conf, group.id); err != nil {
			return err
		}
		defer func() { err = errors.Join(err, t.client.Close()) }()
		ctx, stop := signalContext(c.Context())
		defer stop()
		preferCommonestHistory(conf, t.client, t.timeout)
		ctx, stopWatching := untilOutputCloses(ctx)
		defer stopWatching()
		t.out = bufio.NewWriter(verbatim(stdout))
		if t.asJSON {
			t.out.Reset(dataOut)
		}
		err = t.run(ctx, from)
		if ctx.Err() != nil && !t.noFollow {
			return nil
		}
		return err
	})
	c.Flags().StringVar(&t.from, "from", "now", "first entry to print: an `INDEX`, first (the oldest available) or now")
	c.Flags().BoolVar(&t.noFollow, "no-follow", false, "exit after the commands that were executed before the start")
	c.Flags().BoolVar(&t.asJSON, "json", false, "print one JSON object for each item")
	c.Flags().DurationVar(&t.timeout, "timeout", 10*time.Second, "how long to wait for the first response; with --no-follow, for each")
	return c
}

func (t *tailer) startIndex() (uint64, error) {
	switch {
	case t.from == "first":
		return 1, nil
	case t.from == "now" && t.noFollow:
		return 0, withCode(exitUsage, errors.New("--no-follow would print nothing; add --from first or --from INDEX"))
	case t.from == "now":
		return feed.Now, nil
	}
	index, err := strconv.ParseUint(t.from, 10, 63)
	if err != nil {
		return 0, withCode(exitUsage, fmt.Errorf("--from %q is not an index, first or now", t.from))
	}
	return max(index, 1), nil
}

// findEnd returns the position after all acknowledged commands.
func (t *tailer) findEnd(ctx context.Context) (end, chain uint64, err error) {
	ctx, cancel := context.WithTimeout(ctx, t.timeout)
	defer cancel()
	r := t.client.OpenFeed(feed.Now, feed.Options{})
	defer r.Close()
	if _, err := r.Next(ctx); err != nil {
		return 0, 0, withCode(exitNoResult, err)
	}
	end, chain = r.Position()
	return end, chain, requireSingleGroup(ctx, t.client)
}

// findSchema returns the schema that describes the arguments of calls. The feed can be printed without it.
func (t *tailer) findSchema(ctx context.Context) []string {
	ctx, cancel := context.WithTimeout(ctx, t.timeout)
	defer cancel()
	schema, err := admin.Of(t.client).Schema(ctx)
	if err != nil {
		fmt.Fprintf(stderr, "warning: some arguments are shown as bytes, because the schema is unknown: %v\n", err)
	}
	return schema
}

func (t *tailer) run(ctx context.Context, from uint64) error {
	end, chain, err := t.findEnd(ctx)
	if err != nil {
		return err
	}
	t.calls = statetext.NewCalls(t.findSchema(ctx))
	o := feed.Options{Undone: true, Log: slog.NewTextHandler(stderr, nil)}
	if from == feed.Now {
		from, o.Chain = end, chain
		fmt.Fprintf(stderr, "waiting for commands from entry %d on\n", from)
	}
	for {
		next, err := t.printFeed(ctx, from, end, o)
		var gone *feed.GoneError
		var coded *exitError
		switch {
		case errors.As(err, &gone) && t.from == "first" && next == from:
			from = gone.First
		case gone != nil:
			return fmt.Errorf("entry %d is no longer available: the feed begins at entry %d; use --from first to start there", next, gone.First)
		case errors.Is(err, feed.ErrAhead), errors.Is(err, client.ErrHistoryLost), errors.As(err, &coded):
			return err
		default:
			return withCode(exitNoResult, err)
		}
	}
}

// printFeed prints items until an error occurs, or up to end with --no-follow. It returns the index that it has reached.
func (t *tailer) printFeed(ctx context.Context, from, end uint64, o feed.Options) (next uint64, err error) {
	r := t.client.OpenFeed(from, o)
	defer r.Close()
	// If the start index is past the end of the log, still read once, so that the feed returns its error.
	for next = from; !t.noFollow || next < end || next == from && from > end; next, _ = r.Position() {
		items, err := t.nextBatch(ctx, r)
		for i := 0; err == nil && i < len(items) && (!t.noFollow || items[i].Index < end); i++ {
			err = t.print(&items[i])
		}
		if failure := t.out.Flush(); failure != nil { // Flush also returns the error of any earlier write.
			return next, withCode(exitFailed, failure)
		}
		if err != nil {
			return next, err
		}
	}
	return next, nil
}

func (t *tailer) nextBatch(ctx context.Context, r feed.Reader) ([]feed.Item, error) {
	if t.noFollow {
		var cancel context.CancelFunc
		ctx, cancel = context.WithTimeout(ctx, t.timeout)
		defer cancel()
	}
	return r.Next(ctx)
}

func (t *tailer) print(item *feed.Item) error {
	name, arguments, isCall := t.calls.Read(item.Command)
	if !t.asJSON {
		e := entryView{Index: raft.Index(item.Index), Term: raft.Term(item.Term), Kind: item.Kind.String(), Command: item.Command, bytes: len(item.Command)}
		if isCall {
			e.call = callSummary(name, arguments)
		}
		if item.Undone {
			e.Kind = "undone"
		} else if item.Refused {
			e.Kind = "refused"
		}
		_, err := t.out.WriteString(e.formatLine())
		return err
	}
	line := feedLine{Index: item.Index, Term: item.Term, Kind: item.Kind.String(), Time: item.Time, Chain: fmt.Sprintf("%016x", item.Chain)}
	if item.Kind == feed.KindCommand {
		line.Command, line.Refused, line.Undone = &item.Command, item.Refused, item.Undone
	}
	if isCall && json.Valid([]byte(arguments)) { // Package json limits their depth.
		line.Name, line.Arguments = name, json.RawMessage(arguments)
	}
	return json.NewEncoder(t.out).Encode(line)
}

// callCharactersMax is how much of a call a line shows without --json.
const callCharactersMax = 200

func callSummary(name, arguments string) string {
	whole := strings.TrimPrefix(quoteKey([]byte(name))+" "+arguments, " ")
	if short := fmt.Sprintf("%.*s", callCharactersMax, whole); short != whole {
		return short + "…"
	}
	return whole
}
