package main

import (
	"fmt"
	"log/slog"

	"github.com/oarlock/oarlock/config"
	"github.com/oarlock/oarlock/internal/datadir"
	"github.com/oarlock/oarlock/internal/node"
	"github.com/oarlock/oarlock/statemachine"
	"github.com/oarlock/oarlock/statemachine/kv"
)

// storeOptions returns the options of a node that runs the key-value store, in memory or on disk.
func storeOptions(conf *config.Config, m config.Member) (node.Options, error) {
	o := node.Options{Machine: kv.New(), Renew: func(bool) (statemachine.StateMachine, error) { return kv.New(), nil }}
	if conf.KV.Storage == config.KVDisk {
		o.OpenMachine = func(dir string, logger *slog.Logger) (node.StoredMachine, error) {
			return openDiskStore(dir, conf.KV.CacheBytes, logger)
		}
		return o, nil
	}
	dir := datadir.Dir(conf.DataDir(m))
	// The database may be the only copy of the state, so it must not be ignored because a line of the file is missing.
	if onDisk, _ := dir.HasState(); onDisk { // Opening the store reports a directory that cannot be read.
		return o, withCode(exitServerConfig, fmt.Errorf("server %d keeps its keys on disk, in %s: set kv.storage = %q. To keep "+
			"them in memory instead, move that directory away, on one server at a time; the server then gets the keys "+
			"from another member", m.ID, dir.State(), config.KVDisk))
	}
	return o, nil
}
