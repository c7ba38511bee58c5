package main

import (
	"fmt"
	"time"

	"github.com/oarlock/oarlock/config"
)

// table is one generated section of docs/reference/performance.md.
type table struct {
	name, unit string
	rows       []row
	systems    []system // the first is the one that -against compares
	ratios     []ratio
	pace       pace // zero selects usualPace
	offered    bool // measure latency at a fixed rate, instead of the highest rate
	showsCPU   bool // a cell also has the CPU time of a call
	headline   bool // the README quotes this table

	page string // the page that has this table instead, always with its own line on the machine

	// once measures something that cannot be divided into turns. Such a table uses only the names of its rows and systems.
	once func(*trial, *checkout) ([][]string, error)
}

type row struct {
	name, title string
	load
}

// load describes the calls of one row. Each client makes its next call when it has the result of the previous one.
type load struct {
	Clients, Bytes int
	Reads          bool
	Async          bool // a client is a callback or a coroutine, if the system has such calls
	Dataclass      bool // the argument of a Python method is a dataclass, and not an integer
	Groups         int  // a library runs this many groups; 0 selects its only one
}

type system struct {
	name, title string
	start       starter
	from        *checkout // nil selects this checkout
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
	ofAllLatencies // the percentiles of all turns together
)

func (t table) String() string  { return t.name }
func (r row) String() string    { return r.name }
func (s system) String() string { return s.name }

func clientsTitle(n int) string {
	if n == 1 {
		return "1 client"
	}
	return formatCount(float64(n)) + " clients"
}

func writes(bytes, clients int) row {
	title := formatCount(float64(bytes)) + " B, " + clientsTitle(clients)
	return row{fmt.Sprintf("%dx%d", bytes, clients), title, load{Clients: clients, Bytes: bytes}}
}

func groupWrites(groups, clients int) row {
	title := fmt.Sprintf("%d groups, %s", groups, clientsTitle(clients))
	return row{fmt.Sprintf("%dx%d", groups, clients), title, load{Clients: clients, Bytes: 128, Groups: groups}}
}

func reads(clients int) row {
	return row{fmt.Sprint(clients), clientsTitle(clients), load{Clients: clients, Reads: true}}
}

// calls returns a row of a key-value store. The sizes follow https://etcd.io/docs/v3.6/op-guide/performance/.
func calls(verb string, clients int) row {
	return row{fmt.Sprint(verb, clients), verb + "s, " + clientsTitle(clients), load{Clients: clients, Bytes: 128, Reads: verb == "get"}}
}

var (
	oarlockLibrary = system{name: "oarlock", title: "oarlock", start: embedded("node", "")}
	baseline       = system{name: "baseline", title: "baseline", start: library("baseline")}
	etcdRaft       = system{name: "etcd", title: "etcd's raft", start: library("etcd-raft")}
	hashicorp      = system{name: "hashicorp", title: "hashicorp/raft", start: library("hashicorp")}
	dragonboat     = system{name: "dragonboat", title: "dragonboat", start: library("dragonboat")}

	toBestPeer = ratio{title: "÷ best peer", of: "oarlock", to: []string{"etcd", "hashicorp", "dragonboat"}}
	toBaseline = ratio{title: "÷ baseline", of: "oarlock", to: []string{"baseline"}}

	// Groups go quiet about 180 ms after a command. Only a longer lead-in reaches the mix of quiet and awake groups that a
	// steady load has.
	groupsPace = pace{lead: 300 * time.Millisecond, turn: 200 * time.Millisecond, time: 10 * time.Second}

	oneThread = row{"wait1", "1 thread", load{Clients: 1, Bytes: 8}}
	inFlight  = row{"async256", "256 calls in flight", load{Clients: 256, Bytes: 8, Async: true}}
)

var tables = []table{
	{
		name: "servers", unit: "calls a second", headline: true,
		rows:    []row{calls("put", 1), calls("put", 16), calls("put", 256), calls("get", 1), calls("get", 16), calls("get", 256)},
		systems: []system{{name: "oarlock", title: "oarlock", start: oarlockServers}, {name: "etcd", title: "etcd", start: etcdServers}},
		ratios:  []ratio{{title: "÷ etcd", of: "oarlock", to: []string{"etcd"}}},
	},
	{
		name: "writes", unit: "writes a second",
		rows:    []row{writes(128, 1), writes(128, 16), writes(128, 256), writes(128, 2048), writes(1024, 256), writes(16384, 256)},
		systems: []system{oarlockLibrary, baseline, etcdRaft, hashicorp, dragonboat},
		ratios:  []ratio{toBestPeer, toBaseline},
	},
	{
		name: "reads", unit: "reads a second",
		rows:    []row{reads(1), reads(256)},
		systems: []system{oarlockLibrary, baseline, etcdRaft, dragonboat},
		ratios:  []ratio{toBestPeer, toBaseline},
	},
	{
		name: "tail", unit: "99th percentile", offered: true,
		// A percentile needs many batches in each turn.
		pace:    pace{lead: 60 * time.Millisecond, turn: 2 * time.Second, time: time.Minute},
		rows:    []row{writes(128, 256), writes(1024, 256)},
		systems: []system{oarlockLibrary, baseline},
		ratios:  []ratio{{title: "÷ baseline", of: "oarlock", to: []string{"baseline"}, kind: ofAllLatencies}},
	},
	{
		name: "model", unit: "writes a second",
		rows: []row{writes(128, 1), writes(128, 16), writes(128, 256), writes(128, 2048)},
		systems: []system{
			{name: "model", title: "`Model`", start: embedded("model", "")},
			{name: "oarlock", title: "hand-written", start: oarlockLibrary.start},
		},
		ratios: []ratio{{title: "÷ hand-written", of: "model", to: []string{"oarlock"}}},
	},
	{
		name: "logs", unit: "writes a second",
		rows: []row{writes(128, 1), writes(1024, 256)},
		systems: []system{
			{name: "pebble", title: "`pebble`", start: embedded("node", config.LogPebble)},
			{name: "oarlock", title: "`segments`", start: oarlockLibrary.start},
		},
		ratios: []ratio{{title: "÷ `segments`", of: "pebble", to: []string{"oarlock"}}},
	},
	{
		name: "shards", unit: "calls a second", pace: groupsPace, showsCPU: true,
		rows: []row{calls("put", 1), calls("put", 256), calls("put", 2048)},
		systems: []system{
			{name: "shards", title: "256 shards", start: sharded(256)},
			{name: "shards32", title: "32 shards", start: sharded(32)},
			{name: "group", title: "one group", start: sharded(0)},
			{name: "release", title: "256 in " + releaseVersion, start: released(sharded(256))},
		},
		ratios: []ratio{{title: "CPU time of 256 ÷ " + releaseVersion, of: "shards", to: []string{"release"}, kind: ofCPUTime}},
	},
	{
		name: "groups", unit: "writes a second", pace: groupsPace, showsCPU: true,
		rows:    []row{groupWrites(32, 256), groupWrites(256, 256)},
		systems: []system{{name: "oarlock", title: "oarlock", start: embedded("groups", "")}, dragonboat},
		ratios:  []ratio{{title: "÷ dragonboat", of: "oarlock", to: []string{"dragonboat"}}},
	},
	{name: "idle", once: measureIdleShards},
	{
		name: "languages", unit: "writes a second",
		rows: []row{oneThread, {"wait256", "256 threads", load{Clients: 256, Bytes: 8}}, inFlight},
		systems: []system{
			{name: "python", title: "Python", start: pythonCounter},
			{name: "c", title: "C", start: cCounter},
			{name: "go", title: "Go", start: embedded("server", "")},
		},
		ratios: []ratio{
			{title: "Python ÷ Go", of: "python", to: []string{"go"}},
			// The kernel needs longer to block and wake a thread than Go needs for the whole write.
			{title: "C ÷ Go", of: "c", to: []string{"go"}, omit: "wait256"},
		},
	},
	{
		name: "replicated", unit: "calls a second",
		rows: []row{
			oneThread,
			{"wait64", "64 threads", load{Clients: 64, Bytes: 8}},
			inFlight,
			{"dataclass256", "the same, with a dataclass", load{Clients: 256, Bytes: 32, Async: true, Dataclass: true}},
		},
		systems: []system{
			{name: "replicated", title: "`@replicated`", start: pythonMembers("replicated")},
			{name: "go", title: "Go", start: goMembers},
			{name: "pysyncobj", title: "PySyncObj", start: pythonMembers("pysyncobj")},
			{name: "unbatched", title: "no batches", start: pythonMembers("unbatched")},
			{name: "1ms", title: "1 ms periods", start: pythonMembers("1ms")},
		},
		ratios: []ratio{
			{title: "÷ Go", of: "replicated", to: []string{"go"}},
			// One thread waits for each sync, and PySyncObj has none.
			{title: "÷ best PySyncObj", of: "replicated", to: []string{"pysyncobj", "unbatched", "1ms"}, omit: oneThread.name},
		},
	},
	{
		name: "control", unit: "writes a second",
		rows:    []row{writes(128, 1), writes(128, 256)},
		systems: []system{oarlockLibrary, {name: "twin", title: "a second oarlock", start: oarlockLibrary.start}},
		ratios:  []ratio{{title: "ratio", of: "oarlock", to: []string{"twin"}}},
	},
	{name: "state", once: measureState, rows: stateRows, page: "docs/reference/python-size.md"},
	{name: "slow", once: measureSlow, rows: slowRows, systems: slowSystems},
	{name: "join", once: measureJoin},
}
