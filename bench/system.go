package main

import (
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/oarlock/oarlock/bench/rivals"
	"github.com/oarlock/oarlock/config"
)

// System is a three-member cluster under test. The members run in one process, communicate over loopback TCP, and sync
// each write to real files before acknowledging it. All methods are safe for concurrent use.
type System interface {
	// Propose returns when the command was applied.
	Propose(command []byte) error
	// Query returns when a linearizable read was answered.
	Query() error
	// Retries returns the number of operations that were retried after a leader change.
	Retries() uint64
	// Close stops the members. If it returns an error, the measurements may be invalid.
	Close() error
}

// systemSpec describes a system that can be measured.
type systemSpec struct {
	name    string // name in flags
	title   string // name in tables
	role    role
	start   func(dir string, options startOptions) (System, error)
	modules []string // modules whose versions the report lists
}

// startOptions configures a system. Only oarlock supports the fields after Options.
type startOptions struct {
	rivals.Options
	Recovers bool          // the system will restart or get a new member
	Delay    time.Duration // one-way network delay between servers
	SlowSync time.Duration // extra delay for each log write
}

type role int

const (
	roleBaseline role = iota // shows the minimum cost of replication
	roleOarlock
	rolePeer
	roleVariant  // another way to call oarlock with its default log
	roleOptional // measured only if -systems names it
)

// systemSpecs lists all systems in the order of the table columns.
var systemSpecs = []systemSpec{
	{name: "limit", title: "baseline (limit)", role: roleBaseline, start: func(dir string, _ startOptions) (System, error) {
		return startLimit(false, dir)
	}},
	{name: "limit-pebble", title: "limit on Pebble", role: roleOptional, start: func(dir string, _ startOptions) (System, error) {
		return startLimit(true, dir)
	}},
	oarlockSpec(config.LogSegments),
	oarlockSpec(config.LogPebble),
	variantSpec(serverCallsName, "server.Propose", roleVariant, serverCalls),
	variantSpec(modelCallsName, "Model", roleVariant, modelCalls),
	variantSpec(storeCallsName, "oarlock, 100,000 keys", roleOptional, storeCalls),
	{
		name: "etcd-raft", title: "etcd's raft", role: rolePeer, start: adaptRival(rivals.StartEtcd),
		modules: []string{"go.etcd.io/raft/v3", "go.etcd.io/etcd/server/v3"},
	},
	{
		name: "hashicorp-raft", title: "hashicorp/raft", role: rolePeer, start: adaptRival(rivals.StartHashicorp),
		modules: []string{"github.com/hashicorp/raft", "github.com/hashicorp/raft-wal"},
	},
	{
		name: "dragonboat", title: "dragonboat", role: rolePeer, start: adaptRival(rivals.StartDragonboat),
		modules: []string{"github.com/lni/dragonboat/v4"},
	},
}

func oarlockSpec(log string) systemSpec {
	start := func(dir string, o startOptions) (System, error) {
		if o.Recovers {
			return startOarlock(log, dir, o.Options)
		}
		return startRootNodes(counterCalls, log, dir, o)
	}
	return systemSpec{name: "oarlock-" + log, title: "oarlock, " + log, role: roleOarlock, start: start}
}

// measures reports whether to measure this system under load l. oarlock's variants skip read loads, because they all read
// in the same way.
func (k systemSpec) measures(l load) bool {
	if l.Reads {
		return k.role != roleVariant && k.name != storeCallsName
	}
	return k.name != modelCallsName || l.Bytes <= modelBytesMax
}

func variantSpec(name, title string, r role, calls nodeCalls) systemSpec {
	start := func(dir string, o startOptions) (System, error) {
		return startRootNodes(calls, config.LogSegments, dir, o)
	}
	return systemSpec{name: name, title: title, role: r, start: start}
}

// These names identify the benchmark variants that use Server.Propose, a Model and the key-value store.
const (
	serverCallsName = "oarlock-server"
	modelCallsName  = "oarlock-model"
	storeCallsName  = "oarlock-kv"
)

func adaptRival(start func(string, rivals.Options) (rivals.Cluster, error)) func(string, startOptions) (System, error) {
	return func(dir string, o startOptions) (System, error) { return start(dir, o.Options) }
}

// defaultLog names the oarlock system that uses the default log. otherLog names the system that uses the other log.
var (
	defaultLog = "oarlock-" + config.Default().Log.Kind
	otherLog   = map[string]string{"oarlock-segments": "oarlock-pebble", "oarlock-pebble": "oarlock-segments"}[defaultLog]
)

// defaultSystemNames returns the systems that are measured if -systems is not set.
func defaultSystemNames() (names []string) {
	for _, k := range systemSpecs {
		if k.role != roleOptional {
			names = append(names, k.name)
		}
	}
	return names
}

// selectSystems returns the named systems, in the order of systemSpecs.
func selectSystems(names []string) (chosen []systemSpec, err error) {
	var all []string
	for _, k := range systemSpecs {
		all = append(all, k.name)
		if slices.Contains(names, k.name) {
			chosen = append(chosen, k)
		}
	}
	for _, n := range names {
		if !slices.Contains(all, n) {
			return nil, fmt.Errorf("unknown system %q; choose from %s", n, strings.Join(all, ", "))
		}
	}
	return chosen, nil
}

func findSystem(name string) systemSpec {
	return systemSpecs[slices.IndexFunc(systemSpecs, func(k systemSpec) bool { return k.name == name })]
}
