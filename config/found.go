package config

import (
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"

	"github.com/oarlock/oarlock/raft"
)

// identity is what the identity file of a store says (docs/format.md): its first lines are the same in every version.
type identity struct {
	kind    string // as in log.kind; empty: a kind that this version does not know, or damaged
	cluster raft.ClusterID
	server  raft.ServerID
}

// kindTitles are the first lines of identity files.
var kindTitles = map[string]string{"oarlock store": LogPebble, "oarlock segments": LogSegments, "oarlock database": logDatabase}

// storeIn looks whether there is a store in the log directory of a data directory. What does not read in its identity
// file stays zero: to open the store says what is wrong.
func storeIn(data string) (found identity, there bool, err error) {
	file, err := os.Open(filepath.Join(data, logName, identityName))
	if errors.Is(err, fs.ErrNotExist) {
		return identity{}, false, nil
	}
	if err != nil {
		return identity{}, false, fmt.Errorf("config: %w", err)
	}
	text, err := io.ReadAll(io.LimitReader(file, 4<<10))
	if err = errors.Join(err, file.Close()); err != nil {
		return identity{}, false, fmt.Errorf("config: %w", err)
	}
	lines := strings.Split(string(text), "\n")
	found.kind = kindTitles[lines[0]]
	for _, line := range lines {
		name, value, _ := strings.Cut(line, " ")
		switch name {
		case "cluster":
			found.cluster, _ = raft.ParseClusterID(value)
		case "server":
			id, _ := strconv.ParseUint(value, 10, 64)
			found.server = raft.ServerID(id)
		}
	}
	return found, true, nil
}

// logKind returns which log a member has: that of its directory, if the configuration does not name one. It refuses a
// kind with which the store that is there could not be used.
func (c *Config) logKind(m Member) (string, error) {
	found, there, err := storeIn(c.DataDir(m))
	if err == nil {
		err = c.checkDatabase(c.DataDir(m), found)
	}
	if c.database != nil {
		return logDatabase, err
	}
	if err != nil || !there || found.kind == c.Log.Kind {
		return c.Log.Kind, err
	}
	if !c.kindNamed() && found.kind != "" {
		return found.kind, nil
	}
	if c.Log.Kind == LogMemory {
		return "", c.wrong("log.kind", "%s holds a store of server %d, which an in-memory log would ignore: set "+
			"log.kind to %q, or use a different data directory",
			c.DataDir(m), found.server, found.kind)
	}
	if found.kind == "" {
		return c.Log.Kind, nil // to open it says what is wrong
	}
	return "", c.wrong("log.kind", "%s holds a store of the kind %q, but log.kind is %q: set log.kind to %q "+
		"(to change the kind, give the server a new store)",
		c.DataDir(m), found.kind, c.Log.Kind, found.kind)
}

// refuseHidden refuses to make a new store for a founder whose data is there: near its directory, or as snapshots
// without their log.
func (c *Config) refuseHidden(m Member) error {
	if made, err := c.formatted(m); err != nil || made {
		return err // to format it says so
	}
	if err := c.refuseElsewhere(m); err != nil {
		return err
	}
	snapshots, err := filepath.Glob(filepath.Join(c.DataDir(m), snapshotsName, "*", "*.snapshot"))
	if err != nil || len(snapshots) == 0 {
		return err
	}
	return c.wrong(memberKey(m.ID, "data"), "%s contains snapshots but no log: check that the disk with the log is "+
		"mounted (to start with a new store, move the directory away)",
		c.DataDir(m))
}

// nearbyMax bounds how many directories are looked at for a store that was moved.
const nearbyMax = 1000

// refuseElsewhere refuses to go on without a store if the member's store is near the directory that the configuration
// names: where `oarlock init` puts it, beside that directory, in it, or around it. Whoever formatted a new one would
// hide the data.
func (c *Config) refuseElsewhere(m Member) error {
	if joins, err := c.joins(m); err != nil || joins {
		return err // a join was interrupted, and the data comes from the other servers
	}
	data := c.DataDir(m)
	id := strconv.FormatUint(uint64(m.ID), 10)
	candidates := []string{c.resolve(filepath.Join("data", id)), filepath.Dir(data)}
	for _, parent := range []string{filepath.Dir(data), data} {
		entries, err := os.ReadDir(parent)
		if err != nil {
			continue // not there, or not ours to read: it is a search in places where nothing has to be
		}
		for _, entry := range entries[:min(len(entries), nearbyMax)] {
			candidates = append(candidates, filepath.Join(parent, entry.Name()))
		}
	}
	at := slices.IndexFunc(candidates, func(dir string) bool {
		found, there, err := storeIn(dir)
		return err == nil && there && dir != data && found.cluster == c.Cluster && found.server == m.ID
	})
	if at < 0 {
		return nil
	}
	return c.wrong(memberKey(m.ID, "data"), "there is no store in %s, but %s holds the store of server %d: set data "+
		"to that directory (if that store is no longer needed, move it away first)", data, candidates[at], m.ID)
}
