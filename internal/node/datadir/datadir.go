// Package datadir owns the layout of a server's data directory. No other package knows the names of its files.
// docs/spec/formats.md describes the files; the contents of the log and snapshot directories belong to package persistentlog.
package datadir

import (
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"runtime"
	"strings"

	"github.com/oarlock/oarlock/internal/store/storefile"
	"github.com/oarlock/oarlock/internal/system/osfile"
	"github.com/oarlock/oarlock/internal/system/workdir"
	"github.com/oarlock/oarlock/internal/text/smallfile"
	"github.com/oarlock/oarlock/raft"
)

// The names of the files and subdirectories in a data directory.
const (
	LogName         = "log"
	SnapshotsName   = "snapshots"
	ClusterFileName = "cluster.toml" // the configuration of a server that was created in code
	StateName       = "kv-state"     // the database of a state machine that the node opens itself
	TimesName       = "times"        // see CommitTimes
	PeersName       = "peers"        // client addresses of members that the configuration does not list
	UsedIDsName     = "used-ids"     // the ids of the other present and former members
	ProfileName     = "profile"      // the name and the tags of a server that was created in code
	JoinedName      = "joined"       // marker: the store must never bootstrap a group
	JoiningName     = "joining"      // marker: the program has called Join, and the server is not a voter yet
	GroupsName      = "groups"       // marker: the store has several groups
	HostedName      = "hosted"       // a directory with one empty file for each group except the default group
	MissedName      = "missed"       // the groups that Join has skipped, and that the server is not a member of yet
	ShardsName      = "shards"       // the storage of the shards' state machines, by store and group
	TablesName      = "tables"       // the working space of the tables of models
	DamageName      = "damage"       // the damage that a running server found in its store
	RepairName      = "repair"       // marker: a repair has begun, and the new store is not a member yet
	DamagedName     = "damaged"      // the store that a repair replaced, laid out like a data directory
	RestoringName   = "restoring"    // marker: a restore has not finished, so the store is unusable
	RestoredName    = "restored"     // marker: the restored server has not started yet
	HeldName        = "held"         // marker: the restored cluster refuses commands until it has more voters
	DiscardingName  = "discarding"   // marker: the store was never bootstrapped, and is being deleted
	ReplacedName    = "replaced"     // the cluster whose backup this server was restored from
)

const (
	// markerBytesMax limits the size of the files that are read as a whole. The largest lists the members' addresses.
	markerBytesMax = 1 << 20
	// damageBytesMax limits the length of the description that RecordedDamage returns.
	damageBytesMax = 1000
)

// Dir is the path of a data directory. Reach its files through the methods, which follow a renamed working directory.
type Dir string

func (d Dir) located() string { return workdir.Locate(string(d)) }

// Path returns the path of a name in the directory.
func (d Dir) Path(name string) string { return filepath.Join(d.located(), name) }

// Log returns the path of the log's directory.
func (d Dir) Log() string { return d.Path(LogName) }

// Snapshots returns the path of the snapshot directory.
func (d Dir) Snapshots() string { return d.Path(SnapshotsName) }

// State returns the path of the state machine's database.
func (d Dir) State() string { return d.Path(StateName) }

// HasState reports whether the state machine's database exists.
func (d Dir) HasState() (bool, error) { return exists(d.State()) }

// ClusterFile returns the path of the configuration file that a server created in code keeps in its directory.
func (d Dir) ClusterFile() string { return d.Path(ClusterFileName) }

// IdentityFile returns the path of the file that identifies the store.
func (d Dir) IdentityFile() string { return filepath.Join(d.Log(), storefile.IdentityName) }

// Create creates the directory and its parents, if necessary.
func (d Dir) Create() error { return os.MkdirAll(d.located(), 0o700) }

// HasStore reports whether the directory contains a completely formatted store.
func (d Dir) HasStore() (bool, error) { return exists(d.IdentityFile()) }

// Store reads the identity of the store without opening it. Damaged fields are zero; opening the store reports the
// damage.
func (d Dir) Store() (storefile.Info, error) { return storefile.Read(d.Log()) }

// StoreIDs returns the store ids recorded in the log's files. They differ if one of the files is damaged.
func (d Dir) StoreIDs() ([]raft.StoreID, error) { return storefile.StoreIDs(d.Log()) }

// HasSnapshots reports whether the directory contains a complete snapshot of any group.
func (d Dir) HasSnapshots() (bool, error) {
	found, err := filepath.Glob(filepath.Join(d.Snapshots(), "*", "*"+snapshotSuffix))
	return len(found) > 0, err
}

// Joined reports whether MarkJoined was called for the directory.
func (d Dir) Joined() (bool, error) { return exists(d.Path(JoinedName)) }

// MarkJoined bars the directory's store from ever bootstrapping a group. Call it before formatting: after a crash, an
// unmarked store of an initial member would bootstrap a second, empty cluster.
func (d Dir) MarkJoined() error {
	return d.write(JoinedName, "This server joins an existing cluster: it never bootstraps one, whatever the configuration says.\n")
}

// Joining reports whether BeginJoin was called, but EndJoin was not.
func (d Dir) Joining() (bool, error) { return exists(d.Path(JoiningName)) }

// BeginJoin records that the server may ask to be added to the cluster.
func (d Dir) BeginJoin() error {
	return d.write(JoiningName, "This server has not become a voter yet. The next Join asks the cluster to add it.\n")
}

// EndJoin records that the server has been a voter. If it is removed later, it must not add itself again.
func (d Dir) EndJoin() error { return d.remove(JoiningName) }

// RecordDamage saves a description of damage for the next start, because a damaged store may open without an error.
func (d Dir) RecordDamage(damage error) error {
	return d.write(DamageName, strings.ReplaceAll(damage.Error(), "\n", "; ")+"\n")
}

// RecordedDamage returns the description saved by RecordDamage.
func (d Dir) RecordedDamage() (description string, found bool, err error) {
	text, err := smallfile.Read(d.Path(DamageName), markerBytesMax)
	if errors.Is(err, smallfile.ErrTooLarge) {
		err = nil
	}
	return smallfile.FirstLine(string(bytes.TrimSpace(text)), damageBytesMax), err == nil, osfile.IgnoreMissing(err)
}

// ForgetDamage removes the description saved by RecordDamage, if there is one.
func (d Dir) ForgetDamage() error { return d.remove(DamageName) }

// write durably creates or replaces a file. A crash leaves either the old or the new contents: a start could not read a
// torn marker, and would fail until an operator removed it.
func (d Dir) write(name, text string) error {
	temporary := d.Path(name + ".tmp")
	file, err := os.OpenFile(temporary, os.O_WRONLY|os.O_CREATE|os.O_TRUNC, 0o600)
	if err != nil {
		return err
	}
	_, err = file.WriteString(text)
	if err = errors.Join(err, file.Sync(), file.Close()); err == nil {
		err = os.Rename(temporary, d.Path(name))
	}
	if err != nil {
		return errors.Join(err, os.Remove(temporary))
	}
	return d.Sync()
}

func (d Dir) writeJSON(name string, value any) error {
	text, err := json.Marshal(value)
	if err != nil {
		return fmt.Errorf("%s: %w", d.Path(name), err)
	}
	return d.write(name, string(text)+"\n")
}

func (d Dir) readJSON(name string, value any) (found bool, err error) {
	text, err := smallfile.Read(d.Path(name), markerBytesMax)
	if err != nil {
		return false, osfile.IgnoreMissing(err)
	}
	if err := json.Unmarshal(text, value); err != nil {
		return false, fmt.Errorf("%s: %s", d.Path(name), smallfile.Excerpt(err.Error())) // Shorten the error, because it may quote the file.
	}
	return true, nil
}

// remove durably removes a file or an empty directory. A missing name is not an error.
func (d Dir) remove(name string) error {
	if err := os.Remove(d.Path(name)); err != nil {
		return osfile.IgnoreMissing(err)
	}
	return d.Sync()
}

// Sync makes the names in the directory durable.
func (d Dir) Sync() error {
	if runtime.GOOS == "windows" { // Windows cannot sync a directory; its file systems journal names by themselves.
		return nil
	}
	dir, err := workdir.Use(string(d), os.Open)
	if err != nil {
		return err
	}
	return errors.Join(dir.Sync(), dir.Close())
}

func exists(path string) (bool, error) {
	_, err := os.Lstat(path)
	return err == nil, osfile.IgnoreMissing(err)
}
