package main

import (
	"fmt"
	"time"
)

// benchPage has the tables that the manual leaves out.
const benchPage = "bench/README.md"

// table is one generated section of docs/reference/performance.md.
type table struct {
	name, unit string
	rows       []row
	systems    []system // the first is the one that -against compares
	ratios     []ratio
	pace       pace // zero selects usualPace
	showsCPU   bool // a cell also has the CPU time of a call

	showsMemory bool   // a line with a follower's memory ends the rows of each load
	subject     string // if it is set, a sentence sums up the first ratio, and names the rows that are not won

	readme func(root string, t table, results []result) error // writes its part of the README, if it has one

	page string // the page that has this table instead, always with its own line on the machine

	// once measures something that cannot be divided into turns. Such a table uses only the names of its rows and systems.
	once func(*trial, *checkout) ([][]string, error)
	// paired means that once also measures the build of -against.
	paired bool
}

type row struct {
	name, title string
	call        string // one of several that the systems can make
	load
	time time.Duration // replaces the time of the table's pace
}

// lasting gives a row more rounds: its ratio is close to 1 or noisy, or its turns are long.
func (r row) lasting(d time.Duration) row {
	r.time = d
	return r
}

// load describes the calls of one row. Each client makes its next call when it has the result of the previous one.
type load struct {
	Clients, Bytes int
	Reads          bool
	Async          bool   // a client is a callback or a coroutine, if the system has such calls
	Argument       string // of a Python command: "dataclass", "pydantic", or "table" for a change of a row; empty selects an integer
	Busy           bool   // another thread of the calling Python process computes
	Groups         int    // a library runs this many groups; 0 selects its only one
	Rows           int    // of the table of orders
	Watched        string // what each watcher follows: "all" or "prefix"
}

type system struct {
	name, title string
	start       starter
	from        *checkout // nil selects this checkout
	ratioOnly   bool      // it has no column, because another table has its figure
}

// ratio is a column that divides one system by the best of some others.
type ratio struct {
	title, of string
	to        []string
	kind      ratioKind
	omit      string // the name of a row in which this comparison would be unfair
}

type ratioKind int

const (
	ofRates ratioKind = iota
	ofCPUTime
)

func (t table) String() string  { return t.name }
func (r row) String() string    { return r.name }
func (s system) String() string { return s.name }

func newRow(name, title string, l load) row { return row{name: name, title: title, load: l} }

func clientsTitle(n int) string {
	if n == 1 {
		return "1 client"
	}
	return formatCount(float64(n)) + " clients"
}

func writes(bytes, clients int) row {
	title := formatCount(float64(bytes)) + " B, " + clientsTitle(clients)
	return newRow(fmt.Sprintf("%dx%d", bytes, clients), title, load{Clients: clients, Bytes: bytes})
}

func groupWrites(groups, clients int) row {
	title := fmt.Sprintf("%d groups, %s", groups, clientsTitle(clients))
	return newRow(fmt.Sprintf("%dx%d", groups, clients), title, load{Clients: clients, Bytes: 128, Groups: groups})
}

func reads(clients int) row {
	return newRow(fmt.Sprint(clients), clientsTitle(clients), load{Clients: clients, Reads: true})
}

// calls returns a row of a table with both reads and writes. The sizes follow https://etcd.io/docs/v3.6/op-guide/performance/.
func calls(verb string, clients int) row {
	return newRow(fmt.Sprint(verb, clients), verb+"s, "+clientsTitle(clients), load{Clients: clients, Bytes: 128, Reads: verb == "get" || verb == "read"})
}

var (
	oarlockLibrary = system{name: "oarlock", title: "oarlock", start: embedded("node", processEach)}
	baseline       = system{name: "baseline", title: "baseline", start: library("baseline", processEach)}
	etcdRaft       = system{name: "etcd", title: "etcd's raft", start: library("etcd-raft", processEach)}
	hashicorp      = system{name: "hashicorp", title: "hashicorp/raft", start: library("hashicorp", processEach)}
	dragonboat     = system{name: "dragonboat", title: "dragonboat", start: library("dragonboat", processEach)}
	pythonClass    = system{name: "replicated", title: "`@replicated`", start: pythonMembers("replicated")}

	toBestPeer = ratio{title: "÷ best peer", of: "oarlock", to: []string{"etcd", "hashicorp", "dragonboat"}}
	toBaseline = ratio{title: "÷ baseline", of: "oarlock", to: []string{"baseline"}}

	// Groups go quiet about 180 ms after a command. Only a longer lead-in reaches the mix of quiet and awake groups that a
	// steady load has.
	groupsPace = pace{lead: 300 * time.Millisecond, turn: 200 * time.Millisecond, time: 10 * time.Second}
	// With short turns, snapshots and compactions would run mostly between them.
	fleetPace = pace{lead: 100 * time.Millisecond, turn: time.Second, time: 22 * time.Second}

	oneThread       = newRow("wait1", "commands, 1 thread", load{Clients: 1, Bytes: 8})
	inFlight        = newRow("async256", "commands, 256 in flight", load{Clients: 256, Bytes: 8, Async: true})
	oneReader       = newRow("query1", "queries, 1 thread", load{Clients: 1, Reads: true})
	queriesInFlight = newRow("query256", "queries, 256 in flight", load{Clients: 256, Reads: true, Async: true})
)

var tables = []table{
	ordersTable,
	watchesTable,
	{
		name: "servers", unit: "calls a second", readme: writeHeadline,
		rows: []row{
			calls("put", 1), calls("put", 2), calls("put", 16), calls("put", 256),
			calls("get", 1), calls("get", 2), calls("get", 16), calls("get", 256),
		},
		systems: []system{
			{name: "oarlock", title: "oarlock", start: oarlockServers},
			{name: "etcd", title: "etcd", start: etcdServers},
		},
		ratios: []ratio{{title: "÷ etcd", of: "oarlock", to: []string{"etcd"}}},
	},
	{
		name: "writes", unit: "writes a second", subject: "Writes in Go, against the best of etcd's raft, hashicorp/raft and dragonboat",
		rows:    []row{writes(128, 1).lasting(8 * time.Second), writes(128, 2), writes(128, 16), writes(128, 256), writes(16384, 256)},
		systems: []system{oarlockLibrary, baseline, etcdRaft, hashicorp, dragonboat},
		ratios:  []ratio{toBestPeer, toBaseline},
	},
	{
		name: "reads", unit: "reads a second", subject: "Reads in Go, against the better of etcd's raft and dragonboat",
		rows:    []row{reads(1).lasting(7 * time.Second), reads(2), reads(16), reads(256).lasting(7 * time.Second)},
		systems: []system{oarlockLibrary, baseline, etcdRaft, dragonboat},
		ratios:  []ratio{toBestPeer, toBaseline},
	},
	{
		name: "follower", unit: "calls a second", page: benchPage,
		rows: []row{calls("write", 1), calls("write", 2), calls("write", 16), calls("read", 1), calls("read", 2), calls("read", 16)},
		systems: []system{
			{name: "follower", title: "at a follower", start: embeddedFollower},
			{name: "leader", start: oarlockLibrary.start, ratioOnly: true},
		},
		ratios: []ratio{{title: "÷ at the leader", of: "follower", to: []string{"leader"}}},
	},
	{
		name: "model", unit: "calls a second", page: benchPage,
		rows: []row{calls("write", 256), calls("read", 1), calls("read", 256)},
		systems: []system{
			{name: "model", title: "`Model`", start: embedded("model", processEach)},
			{name: "oarlock", title: "hand-written", start: oarlockLibrary.start, ratioOnly: true},
		},
		ratios: []ratio{{title: "÷ hand-written", of: "model", to: []string{"oarlock"}}},
	},
	{
		name: "fleet", unit: "writes a second", pace: fleetPace,
		rows:    []row{newRow("256", clientsTitle(256), load{Clients: 256})},
		systems: goFleets,
		ratios:  []ratio{{title: "table ÷ map", of: "table", to: []string{"map"}}, {title: "on disk ÷ map", of: "disk", to: []string{"map"}}},
	},
	{
		name: "languages", unit: "calls a second",
		rows:    []row{oneThread, inFlight, oneReader, queriesInFlight},
		systems: []system{{name: "c", title: "C", start: cCounter}, {name: "go", title: "Go", start: embedded("server", oneProcess)}},
		ratios:  []ratio{{title: "÷ Go", of: "c", to: []string{"go"}}},
	},
	{
		name: "disk", unit: "writes a second", showsCPU: true, page: benchPage,
		rows:    []row{inFlight.lasting(15 * time.Second)},
		systems: []system{{name: "c", title: "C", start: cOnDisk}, {name: "go", title: "`pebblestate`", start: embedded("pebblestate", oneProcess)}},
		ratios:  []ratio{{title: "÷ `pebblestate`", of: "c", to: []string{"go"}}},
	},
	{
		name: "replicated", unit: "calls a second", subject: "Commands in Python, against PySyncObj, which does not sync its writes",
		rows: []row{
			oneThread,
			newRow("wait64", "commands, 64 threads", load{Clients: 64, Bytes: 8}),
			inFlight,
			newRow("dataclass256", "256 in flight, with a dataclass", load{Clients: 256, Async: true, Argument: "dataclass"}).lasting(8 * time.Second),
			newRow("pydantic256", "256 in flight, with a pydantic model", load{Clients: 256, Async: true, Argument: "pydantic"}),
			newRow("table256", "256 in flight, on a table with an index", load{Clients: 256, Async: true, Argument: "table"}),
		},
		systems: []system{pythonClass, {name: "pysyncobj", title: "PySyncObj", start: pythonMembers("pysyncobj")}},
		ratios: []ratio{
			// One thread waits for each sync, and PySyncObj has none.
			{title: "÷ PySyncObj", of: "replicated", to: []string{"pysyncobj"}, omit: oneThread.name},
		},
	},
	{
		name: "queries", unit: "calls a second", page: benchPage,
		rows: []row{
			oneReader,
			queriesInFlight,
			newRow("busy256", "the same, beside a computing thread", load{Clients: 256, Reads: true, Async: true, Busy: true}).lasting(10 * time.Second),
		},
		systems: []system{pythonClass},
	},
	{
		name: "shards", unit: "calls a second", pace: groupsPace, showsCPU: true,
		rows: []row{calls("put", 256)},
		systems: []system{
			{name: "shards", title: "256 shards", start: sharded(256)},
			{name: "shards32", title: "32 shards", start: sharded(32)},
			{name: "group", title: "one group", start: sharded(0)},
		},
	},
	{
		name: "groups", unit: "writes a second", pace: groupsPace, showsCPU: true, page: benchPage,
		rows: []row{groupWrites(32, 256)},
		// Each client calls the leaders of all groups, so they are all in its process.
		systems: []system{
			{name: "oarlock", title: "oarlock", start: embedded("groups", oneProcess)},
			{name: "dragonboat", title: "dragonboat", start: library("dragonboat", oneProcess)},
		},
		ratios: []ratio{{title: "÷ dragonboat", of: "oarlock", to: []string{"dragonboat"}}},
	},
	{
		name: "control", unit: "writes a second", page: benchPage,
		rows:    []row{writes(128, 256)},
		systems: []system{{name: "oarlock", start: oarlockLibrary.start, ratioOnly: true}, {name: "twin", start: oarlockLibrary.start, ratioOnly: true}},
		ratios:  []ratio{{title: "oarlock ÷ a second oarlock", of: "oarlock", to: []string{"twin"}}},
	},
	{name: "pauses", once: measurePauses, rows: pauseRows, systems: pauseSystems},
	{name: "crashes", once: measureCrashes, rows: crashRows, paired: true},
	{name: "crowd", once: measureCrowd, page: benchPage},
	{name: "records", once: measureRecords, systems: goFleets, page: benchPage},
	{name: "rows", once: measureTableRows, rows: rowsOperations, paired: true},
	{name: "idle", once: measureIdleShards},
	{name: "state", once: measureState, rows: stateRows, paired: true, page: pythonPage},
	{name: "slow", once: measureSlow, rows: slowRows, systems: slowSystems, page: benchPage},
	{name: "join", once: measureJoin},
}

// unpublished tables run only if they are named, and without -write. Only those that are paired can compare two builds.
var unpublished = []table{
	{name: "capacity", once: measureCapacity},
	{
		name: "secret", unit: "calls a second", rows: []row{calls("put", 1), calls("put", 256), calls("get", 1), calls("get", 256)},
		systems: []system{
			{name: "secret", title: "secret", start: protectedServers(site.useSecret)},
			{name: "certificates", title: "certificates", start: protectedServers(site.useTLS)},
		},
		ratios: []ratio{{title: "÷ certificates", of: "secret", to: []string{"certificates"}}},
	},
	{name: "views", once: measureQueries, rows: queriesRows, paired: true},
	{name: "upkeep", once: measureUpkeep, rows: upkeepRows, paired: true},
}
