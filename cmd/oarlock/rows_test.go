package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http/httptest"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"google.golang.org/protobuf/types/known/typepb"

	library "github.com/oarlock/oarlock"
	"github.com/oarlock/oarlock/internal/remote"
	"github.com/oarlock/oarlock/internal/rows"
	"github.com/oarlock/oarlock/internal/slowtest"
	"github.com/oarlock/oarlock/internal/testcluster"
	"github.com/oarlock/oarlock/internal/wire"
	"github.com/oarlock/oarlock/monitor"
	"github.com/oarlock/oarlock/raft"
)

type (
	catalogue struct {
		Changed time.Time
		Fields  library.Table[string, *typepb.Field]
		Stock   library.Table[int, stockRow]
	}
	stockRow struct {
		Name  string
		Count int
	}
)

var (
	catalogueModel = library.ModelOf(new(catalogue)).Named("catalogue")

	addField = library.NewCommand(catalogueModel, "add", func(s *catalogue, _ library.Entry, f *typepb.Field) (int, error) {
		if _, exists := s.Fields.Get(f.GetName()); exists {
			return 0, errors.New("it exists")
		}
		s.Changed = time.Date(2031, 2, 3, 4, 5, 6, 0, time.UTC)
		s.Fields.Put(f.GetName(), f)
		return 0, nil
	})
	addStock = library.NewCommand(catalogueModel, "stock", func(s *catalogue, _ library.Entry, count int) (int, error) {
		for range count {
			s.Stock.Put(s.Stock.Len(), stockRow{Name: "bolt"})
		}
		return s.Stock.Len(), nil
	})
)

// startCatalogue runs the model in the test's process. The servers from witness on are witnesses.
func startCatalogue(t *testing.T, count int, witness raft.ServerID) *testcluster.Cluster[*library.Node] {
	c := testcluster.New[*library.Node](t)
	runCatalogue(t, c, count, witness)
	return c
}

func runCatalogue(t *testing.T, c *testcluster.Cluster[*library.Node], count int, witness raft.ServerID) {
	kinds := map[string]library.Kind{"part": {New: func(library.GroupInfo) (library.StateMachine, error) { return catalogueModel.New(), nil }}}
	members := c.Members(count)
	for _, m := range members {
		o := library.Options{Cluster: "catalogue", ID: m.ID, Dir: c.Dir(m.ID), Machine: catalogueModel.New(), Kinds: kinds, Witness: m.ID >= witness}
		c.Add(m.ID)(library.Run(t.Context(), o, members...))
	}
}

func rowsStream(t *testing.T, address string) *remote.Stream {
	dial := func(ctx context.Context, address string) (net.Conn, error) {
		return new(net.Dialer).DialContext(ctx, "tcp", address)
	}
	s := &remote.Stream{Dialer: remote.Dialer{Dial: dial, ResponseBytesMax: statusBytesMax}, Address: address}
	t.Cleanup(s.Close)
	return s
}

func metricsOf(t *testing.T, node *library.Node, route string) func() string {
	web := httptest.NewServer(monitor.NodeHandler(node, monitor.Options{}))
	t.Cleanup(web.Close)
	return func() string {
		response, err := web.Client().Get(web.URL + route)
		require.NoError(t, err)
		body, err := io.ReadAll(response.Body)
		require.NoError(t, errors.Join(err, response.Body.Close()))
		return string(body)
	}
}

func TestOperatorSeesTheRowsCallsAndMetricsOfAModel(t *testing.T) {
	slowtest.Mark(t)
	t.Parallel()
	c, ctx := startCatalogue(t, 1, 2), testcluster.Context(t)
	address := c.Address(1)
	for _, name := range []string{"secret-b", "secret-a", "other", "other"} {
		_, err := addField.Propose(ctx, c.Nodes[1], &typepb.Field{Name: name, Kind: typepb.Field_TYPE_BOOL})
		require.True(t, err == nil || errors.As(err, new(*library.Refused)), err)
	}
	_, err := c.Nodes[1].Propose(ctx, []byte("\xc1\xa6secret\x01"))
	require.ErrorIs(t, err, library.ErrRejected)
	run := func(args ...string) commandResult {
		return oarlock(t, append([]string{"rows", "-c", address}, args...)...)
	}
	require.Regexp(t, `^{"table": "Fields", "rows": 3, "bytes": \d+}\n{"table": "Stock", "rows": 0, "bytes": 0}\n$`, run().succeeds(t))
	require.Contains(t, run("Fields", "other").succeeds(t), `{"key": "other", "row": {"kind": "TYPE_BOOL", "cardinality": "CARDINALITY_UNKNOWN", "number": 0, "name": "other", `)
	first := run("Fields", "--prefix", "sec", "--limit", "1")
	require.Regexp(t, `^{"key": "secret-a", .*\n$`, first.succeeds(t))
	require.Equal(t, `there are more rows: pass --limit 0, or --after '"secret-a"'`+"\n", first.stderr)
	require.Regexp(t, `^{"key": "secret-b", .*\n$`, run("Fields", "--after", `"secret-a"`).succeeds(t))
	run("Fields", "sec").fails(t, exitFailed, `Fields has no row with the key "sec"`)
	run("Stock", "-1").fails(t, exitFailed, "has no row")
	run("Stock", "--to", "x").fails(t, exitUsage, `--to: "x" is not an integer`)
	run("fields").fails(t, exitUsage, `the tables are ["Fields" "Stock"]`)
	run("--shards", "none").fails(t, exitUsage, "oarlock shards list")
	run("--from", "a").fails(t, exitUsage, "TABLE is missing")
	run(address).fails(t, exitUsage, "write -c before an address")

	tail := []string{"log", "tail", address, "--from", "first", "--no-follow"}
	require.Regexp(t, `(?m) undone +\d+ +add {"kind": "TYPE_BOOL", "name": "other"}$`, oarlock(t, tail...).succeeds(t))
	require.Contains(t, oarlock(t, append(tail, "--json")...).succeeds(t), `"name":"add","arguments":{"kind":"TYPE_BOOL","name":"other"}}`)

	dir := t.TempDir()
	oarlock(t, "state", "save", address, "--dir", dir).succeeds(t)
	texts, err := filepath.Glob(filepath.Join(dir, "*.txt"))
	require.NoError(t, err)
	text, err := os.ReadFile(texts[0])
	require.NoError(t, err)
	require.Contains(t, string(text), `state["Changed"] = 2031-02-03T04:05:06Z`+"\n"+`state["Fields"]["other"] = &{"kind": TYPE_BOOL, "name": "other"}`)

	for route, lines := range map[string][]string{
		"/application?brief=1": {`"executed":3,"group":1,"kind":"","name":"add"`, `"name":"Fields","rows":3`},
		"/metrics": {
			`oarlock_calls_total{command="add",group="1",kind="",outcome="executed",server="1"} 3`,
			`oarlock_calls_total{command="add",group="1",kind="",outcome="refused",server="1"} 1`,
			`oarlock_table_rows{group="1",kind="",server="1",table="Fields"} 3`,
		},
	} {
		get := metricsOf(t, c.Nodes[1], route)
		testcluster.Wait(t, route+" is current", func() bool {
			page := get()
			require.NotContains(t, page, "secret")
			return !slices.ContainsFunc(lines, func(line string) bool { return !strings.Contains(page, line) })
		})
	}
}

func TestRowsAndMetricsCoverAllShards(t *testing.T) {
	slowtest.Mark(t)
	t.Parallel()
	c, ctx := startCatalogue(t, 3, 4), testcluster.Context(t)
	set, err := c.Any().CreateShards(ctx, "parts", library.ShardOptions{Kind: "part", Count: 4})
	require.NoError(t, err)
	for number, shard := range set.All() {
		_, err := addStock.Propose(ctx, shard, number)
		require.NoError(t, err)
	}
	run := func(args ...string) string {
		return oarlock(t, append([]string{"rows", "-c", c.Address(1)}, args...)...).succeeds(t)
	}
	require.Contains(t, run("--shards", "parts"), `{"table": "Stock", "rows": 6, `)
	require.Equal(t, `{"shard": 2, "key": 1, "row": {"Count": 0, "Name": "bolt"}}
{"shard": 3, "key": 1, "row": {"Count": 0, "Name": "bolt"}}
`, run("--shards", "parts", "Stock", "1"))
	require.Equal(t, 3, strings.Count(run("--group", "parts/3", "Stock"), "\n"))

	get := metricsOf(t, c.Nodes[1], "/metrics/shards")
	series := regexp.MustCompile(`(?m)^oarlock_(calls_total.*"stock".*"executed"|table_rows.*"Stock").*`)
	testcluster.Wait(t, "the shards are added up", func() bool {
		return slices.Equal(series.FindAllString(get(), -1), []string{
			`oarlock_calls_total{command="stock",group="",kind="part",outcome="executed",server="1"} 4`,
			`oarlock_calls_total{command="stock",group="1",kind="",outcome="executed",server="1"} 0`,
			`oarlock_table_rows{group="",kind="part",server="1",table="Stock"} 6`,
			`oarlock_table_rows{group="1",kind="",server="1",table="Stock"} 0`,
		})
	})

	c.Stop(1)
	require.Contains(t, oarlock(t, "rows", "-c", c.Dir(2), "--shards", "parts", "--timeout", "1m").succeeds(t), `"rows": 6, `)
}

func TestRowsFollowShardsThroughAnOutage(t *testing.T) {
	slowtest.Mark(t)
	t.Parallel()
	c, ctx := startCatalogue(t, 1, 2), testcluster.Context(t)
	add := func(shard, count int) (index uint64) {
		set, err := c.Any().CreateShards(ctx, "parts", library.ShardOptions{Kind: "part", Count: 2})
		require.NoError(t, err)
		_, index, err = addStock.ProposeIndexed(ctx, set.Shard(shard), count)
		require.NoError(t, err)
		return index
	}
	add(0, 0)
	add(1, 2500) // The listing has three pages.
	cmd := exec.Command(binary, "rows", "-c", c.Address(1), "--shards", "parts", "Stock", "--from", "1", "--follow", "--timeout", "1s")
	follower := runInBackground(t, cmd, cmd.Start)
	defer follower.kill()
	const row = `"row": {"Count": 0, "Name": "bolt"}}` + "\n"
	follower.awaitLog(`{"shard": 0, "reset": true}` + "\n" + `{"shard": 0, "listed": true}`)
	follower.awaitLog(`{"shard": 1, "key": 2499, ` + row + `{"shard": 1, "listed": true}`)
	follower.awaitLog(fmt.Sprintf(`{"shard": 0, "index": %d, "key": 1, %s`, add(0, 2), row))
	require.NotContains(t, follower.log.String(), `"key": 0,`)

	c.Stop(1)
	follower.awaitLog("no server answers")
	runCatalogue(t, c, 1, 2)
	follower.awaitLog("a server answers again")
	follower.awaitLog(`{"shard": 0, "reset": true}` + "\n" + `{"shard": 0, "key": 1, `)
	require.Zero(t, follower.terminate())

	oarlock(t, "rows", "-c", c.Address(1), "Stock", "--follow", "--limit", "5").fails(t, exitUsage, "exclude each other")
	oarlock(t, "rows", "-c", c.Address(1), "--follow").fails(t, exitUsage, "TABLE is missing")
}

func TestFollowOutlastsAShardThatIsNotOpenYetButNotOneThatIsGone(t *testing.T) {
	failures := []error{fmt.Errorf("%w: %w", context.DeadlineExceeded, wire.ErrNoGroup), wire.ErrNoGroup}
	_, err := outlastingOutages(func(context.Context, wire.RowsRequest) (page wire.ClientRows, err error) {
		err, failures = failures[0], failures[1:]
		return page, err
	})(t.Context(), wire.RowsRequest{})
	require.ErrorIs(t, err, wire.ErrNoGroup)
	require.Empty(t, failures)
}

func TestRowsAreLinearizableAndNeedAReplicaThatServesReads(t *testing.T) {
	slowtest.Mark(t)
	t.Parallel()
	c, ctx := startCatalogue(t, 3, 3), testcluster.Context(t)
	request := wire.ClientRequest{Method: wire.MethodRows, Group: raft.DefaultGroup, Rows: &wire.RowsRequest{}}
	streams := []*remote.Stream{rowsStream(t, c.Address(1)), rowsStream(t, c.Address(2))}
	var page wire.ClientRows
	for range 100 {
		count, err := addStock.Propose(ctx, c.Nodes[1], 1)
		require.NoError(t, err)
		for _, s := range streams {
			testcluster.Retry(t, "a server answers", func() error { return s.CallAndDecode(ctx, request, &page) })
			require.EqualValues(t, count, page.Tables[1].Rows)
		}
	}
	require.Error(t, rowsStream(t, c.Address(3)).CallAndDecode(ctx, request, &page), "a witness has no rows")
	require.Contains(t, oarlock(t, "rows", "-c", c.Address(3)).succeeds(t), `"rows": 100,`)
	c.Stop(2, 3)
	require.Error(t, streams[0].CallAndDecode(ctx, request, &page), "no majority confirms the read")
}

func TestRowsExplainAStateMachineWithoutTables(t *testing.T) {
	slowtest.Mark(t)
	t.Parallel()
	oarlock(t, "rows", "-c", startedCluster(t, 1).path).fails(t, exitUsage, "neither a Go model nor a Python class", "oarlock kv scan")
}

func TestOneSmallRowOfAMillionTransfersUnder2KB(t *testing.T) {
	slowtest.Mark(t)
	t.Parallel()
	c, ctx := startCatalogue(t, 1, 2), testcluster.Context(t)
	for range 20 {
		_, err := addStock.Propose(ctx, c.Nodes[1], 50_000)
		require.NoError(t, err)
	}
	require.Equal(t, `{"key": 765432, "row": {"Count": 0, "Name": "bolt"}}`+"\n", oarlock(t, "rows", "-c", c.Address(1), "Stock", "765432").succeeds(t))

	// These are the command's two requests: one for the type of the keys, and one for the row.
	key, server, total := []byte("\x80\x00\x00\x00\x00\x0b\xad\xf8"), rowsStream(t, c.Address(1)), 0
	var page wire.ClientRows
	for _, span := range []wire.RowsRequest{{Table: "Stock"}, {Table: "Stock", From: key, To: rows.After(key), Limit: 100}} {
		request := wire.ClientRequest{Method: wire.MethodRows, Group: raft.DefaultGroup, Rows: &span}
		response, err := server.Call(ctx, request)
		require.NoError(t, errors.Join(err, response.ClientValue(&page)))
		total += len(wire.AppendClientRequest(nil, &request)) + len(wire.AppendClientEncoded(nil, 0, response.Result))
	}
	require.Equal(t, [][]byte{key}, page.Keys)
	require.Less(t, total, 2000)
	t.Log(total, "bytes")

	require.NoError(t, server.CallAndDecode(ctx, wire.ClientRequest{
		Method: wire.MethodRows, Group: raft.DefaultGroup, Rows: &wire.RowsRequest{Table: "Stock", Limit: 1 << 40},
	}, &page))
	require.Len(t, page.Rows, wire.PageRowsMax, "commands wait for a page")
}
