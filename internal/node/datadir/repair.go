package datadir

import (
	"errors"
	"fmt"
	"io/fs"
	"os"

	"github.com/oarlock/oarlock/internal/system/osfile"
	"github.com/oarlock/oarlock/internal/text/smallfile"
	"github.com/oarlock/oarlock/persistentlog"
	"github.com/oarlock/oarlock/raft"
)

// repairRecord is the content of the file RepairName: the ids of the damaged store and of its replacement.
type repairRecord struct {
	Old string `json:"old"`
	New string `json:"new"`
}

// BeginRepair records that the damaged store is to be replaced. From then on, every start continues the repair.
func (d Dir) BeginRepair(damaged, replacement raft.StoreID) error {
	// Mark the directory as joined first: the new store must not bootstrap an empty cluster, even if an older version opens
	// it after a crash.
	if err := d.MarkJoined(); err != nil {
		return err
	}
	return d.writeJSON(RepairName, repairRecord{Old: damaged.String(), New: replacement.String()})
}

// PendingRepair returns the store ids passed to BeginRepair, unless EndRepair was called since.
func (d Dir) PendingRepair() (damaged, replacement raft.StoreID, pending bool, err error) {
	var record repairRecord
	if pending, err = d.readJSON(RepairName, &record); !pending {
		return damaged, replacement, false, err
	}
	damaged, oldErr := raft.ParseStoreID(record.Old)
	replacement, newErr := raft.ParseStoreID(record.New)
	if err := errors.Join(oldErr, newErr); err != nil {
		return damaged, replacement, false, fmt.Errorf("%s: %s", d.Path(RepairName), smallfile.Excerpt(err.Error()))
	}
	return damaged, replacement, true, nil
}

// EndRepair records that the new store is a member.
func (d Dir) EndRepair() error { return d.remove(RepairName) }

// Damaged returns the directory to which a repair moves the damaged store.
func (d Dir) Damaged() Dir { return Dir(d.Path(DamagedName)) }

// KeepsDamagedStore reports whether the store that an earlier repair replaced is still in the directory.
func (d Dir) KeepsDamagedStore() (bool, error) { return exists(string(d.Damaged())) }

// storeParts lists the parts of a store in the order in which they are moved. The log comes last, so that the store
// can be identified until the move is complete.
var storeParts = []string{StateName, ShardsName, SnapshotsName, TimesName, RestoredName, DamageName, LogName}

// MoveStoreAside moves the store to Damaged. An interrupted move can be repeated. If a part cannot be moved, for
// example because it is a mount point, all parts are moved back and the repair is cancelled.
func (d Dir) MoveStoreAside() (err error) {
	lock, err := persistentlog.LockDir(d.Log())
	switch {
	case err == nil:
		defer func() { err = errors.Join(err, lock.Close()) }()
	case !errors.Is(err, fs.ErrNotExist): // The log is missing if an interrupted call has already moved it.
		return err
	}
	if err := d.Damaged().Create(); err != nil {
		return err
	}
	if err := moveStoreParts(d, d.Damaged()); err != nil {
		return errors.Join(fmt.Errorf("%w; replace the store by hand", err), d.cancelRepair())
	}
	return errors.Join(d.Damaged().Sync(), d.Sync())
}

// cancelRepair undoes BeginRepair and a partial MoveStoreAside. The directory stays marked as joined.
func (d Dir) cancelRepair() error {
	if err := moveStoreParts(d.Damaged(), d); err != nil {
		return err
	}
	// The removal fails if a part exists in both directories. The repair then stays pending.
	if err := d.remove(DamagedName); err != nil {
		return err
	}
	return d.EndRepair()
}

// moveStoreParts moves the parts that do not exist in the target directory yet.
func moveStoreParts(from, to Dir) error {
	for _, name := range storeParts {
		moved, err := exists(to.Path(name))
		if err == nil && !moved {
			err = osfile.IgnoreMissing(os.Rename(from.Path(name), to.Path(name)))
		}
		if err != nil {
			return err
		}
	}
	return nil
}

// Peers returns the client addresses saved by SavePeers. The map is empty if there are none.
func (d Dir) Peers() (peers map[raft.ServerID]string, err error) {
	_, err = d.readJSON(PeersName, &peers)
	return peers, err
}

// SavePeers replaces the saved client addresses of other members.
func (d Dir) SavePeers(peers map[raft.ServerID]string) error { return d.writeJSON(PeersName, peers) }
