package main

import (
	"fmt"
	"log/slog"
	"math"
	"os"
	"path/filepath"

	"github.com/oarlock/oarlock/config"
	"github.com/oarlock/oarlock/internal/node"
	"github.com/oarlock/oarlock/internal/node/datadir"
	"github.com/oarlock/oarlock/internal/system/descriptors"
	"github.com/oarlock/oarlock/statemachine"
	"github.com/oarlock/oarlock/statemachine/kv"
)

// storeOptions returns the options of a node that runs the key-value store, in memory or on disk.
func storeOptions(conf *config.Config, m config.Member, logger *slog.Logger) (node.Options, error) {
	o := node.Options{Machine: kv.New(), Renew: func(bool) (statemachine.StateMachine, error) { return kv.New(), nil }}
	o.Kinds = map[string]statemachine.Kind{kvKind: {New: func(info statemachine.GroupInfo) (statemachine.StateMachine, error) {
		return openShard(conf.KV, info, logger.With("server", uint64(m.ID), "group", info.ID))
	}}}
	if conf.KV.Storage == config.KVDisk {
		o.OpenMachine = func(dir string, logger *slog.Logger) (node.StoredMachine, error) {
			return openDiskStore(dir, conf.KV.CacheBytes, 1, logger)
		}
		return o, nil
	}
	// Refuse to run in memory if a database exists on disk. It may be the only copy of the state, and kv.storage may be
	// missing by mistake.
	if state, onDisk := diskStore(conf, m); onDisk {
		return o, withCode(exitServerConfig, fmt.Errorf("server %d keeps its keys on disk, in %s: set kv.storage = %q. To keep "+
			"them in memory instead, move that directory away, on one server at a time; the server then gets the keys "+
			"from another member. A server without one must first run `oarlock snapshot` with its keys on disk, and stop "+
			"right afterwards", m.ID, state, config.KVDisk))
	}
	return o, nil
}

// openShard returns the key-value store of one shard. With disk storage, the shards of a set divide one store's memory
// budget among them.
func openShard(settings config.KV, info statemachine.GroupInfo, logger *slog.Logger) (statemachine.StateMachine, error) {
	if settings.Storage == config.KVDisk {
		if err := checkFileLimit(info.Dir, 2*descriptors.Reserve(math.MaxInt)); err != nil {
			return nil, err
		}
		return openDiskStore(info.Dir, settings.CacheBytes, info.Count, logger)
	}
	if _, err := os.Stat(info.Dir); err == nil {
		return nil, fmt.Errorf("the shard keeps its keys on disk, in %s: set kv.storage = %q. To keep them in memory instead, "+
			"move %s away, on one server at a time", info.Dir, config.KVDisk, filepath.Dir(info.Dir))
	}
	return kv.New(), nil
}

// filesPerShard is the number of file descriptors budgeted for each shard on disk: 11 for its database, and the others
// for the database's tables and the rest of the server.
const filesPerShard = 32

// checkFileLimit refuses a new on-disk shard if it could use up the file descriptors that the log needs. A limit of 0
// means unlimited.
func checkFileLimit(dir string, limit int) error {
	if _, err := os.Stat(dir); err == nil || limit == 0 {
		return nil
	}
	others, _ := os.ReadDir(filepath.Dir(dir)) // Ignore the error: opening the database will report it.
	if need := filesPerShard * (len(others) + 1); need > limit {
		return fmt.Errorf("%d shards on disk need a limit of %d open files, but it is %d: raise it (LimitNOFILE, or ulimit -n) "+
			"and restart the server, or add servers", len(others)+1, need, limit)
	}
	return nil
}

// diskStore returns the directory for a member's keys on disk, and whether it exists. It ignores read errors, because
// opening or formatting the store will report them.
func diskStore(conf *config.Config, m config.Member) (path string, exists bool) {
	dir := datadir.Dir(conf.DataDir(m))
	exists, _ = dir.HasState()
	return dir.State(), exists
}
