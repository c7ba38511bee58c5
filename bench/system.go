package main

import (
	"fmt"
	"slices"
	"strings"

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
	start   func(dir string, options rivals.Options) (System, error)
	modules []string // modules whose versions the page lists
}

type role int

const (
	roleBaseline role = iota // shows the minimum cost of replication
	roleOarlock
	rolePeer
	roleOptional // measured only if -systems names it
)

// systemSpecs lists all systems in the order of the table columns.
var systemSpecs = []systemSpec{
	{name: "limit", title: "baseline (limit)", role: roleBaseline, start: func(dir string, o rivals.Options) (System, error) {
		return startLimit(false, dir, o)
	}},
	{name: "limit-pebble", title: "limit on Pebble", role: roleOptional, start: func(dir string, o rivals.Options) (System, error) {
		return startLimit(true, dir, o)
	}},
	oarlockSpec(config.LogSegments),
	oarlockSpec(config.LogPebble),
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
	start := func(dir string, o rivals.Options) (System, error) { return startOarlock(log, dir, o) }
	return systemSpec{name: "oarlock-" + log, title: "oarlock, " + log, role: roleOarlock, start: start}
}

func adaptRival(start func(string, rivals.Options) (rivals.Cluster, error)) func(string, rivals.Options) (System, error) {
	return func(dir string, o rivals.Options) (System, error) { return start(dir, o) }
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

// selectSystems returns the named systems, in the order of kinds.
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
