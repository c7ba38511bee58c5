package config

import (
	"bytes"
	"context"
	"crypto/rand"
	"encoding/binary"
	"encoding/json"
	"errors"
	"fmt"
	"hash/crc32"
	"io/fs"
	"log/slog"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"github.com/oarlock/oarlock/persistentlog"
	"github.com/oarlock/oarlock/raft"
)

// Names in a data directory.
const (
	repairName = "repair"  // the file of a repair that has begun: until the new store is a member
	keptName   = "damaged" // the directory with what a repair has replaced; it is laid out like a data directory
	damageName = "damage"  // the file in which a running server notes that its store is damaged
	groupsName = "groups"  // the file that marks a store with several groups
)

// ErrNotRepaired reports that a damaged store was not replaced because no leader approved the repair. Nothing was
// changed. A later attempt may succeed once more servers are running.
var ErrNotRepaired = errors.New("config: the damaged store was not replaced")

// errHealthy means that there is nothing to repair.
var errHealthy = errors.New("the store is not damaged")

// errOpens is damage in spite of which a store can be opened.
var errOpens = fmt.Errorf("%w in part", persistentlog.ErrDamaged)

// storePair is the content of the file repair.
type storePair struct {
	Old string `json:"old"`
	New string `json:"new"`
}

// Repair replaces the damaged store of a stopped server. It first asks the leader for permission, retrying until ctx is
// done. The leader's permission shows that the other servers still form a majority. Without a majority, you may need
// the damaged store to recover the cluster. If the leader agrees, Repair moves the store to the `damaged` subdirectory
// of the data directory and formats a new store. Once started, the server receives its data from the other servers.
//
// Repair never deletes anything. It fails if the store is not damaged, if the membership does not list the store, or if
// `damaged` still exists from an earlier repair. If no leader allows the repair, the error matches ErrNotRepaired.
//
// After a repair, clear the state machine's own storage, if it has any.
func (c *Config) Repair(ctx context.Context, id raft.ServerID) error {
	m, err := c.Member(id)
	if err != nil {
		return err
	}
	if err := c.resumeRepair(m); err != nil {
		return err
	}
	damage, err := c.damage(m)
	if err != nil {
		return err
	}
	if damage == nil {
		return fmt.Errorf("config: %s: %w", c.DataDir(m), errHealthy)
	}
	return c.repair(ctx, m)
}

// damage returns what is wrong with a member's store, nil if that is nothing. err is something else that keeps the store
// from being opened.
func (c *Config) damage(m Member) (damage, err error) {
	if c.Log.Kind == LogMemory {
		return nil, nil
	}
	kind, err := c.logKind(m)
	if err != nil {
		return nil, err
	}
	log, err := c.openLog(m, kind, slog.New(slog.DiscardHandler))
	if errors.Is(err, persistentlog.ErrDamaged) {
		return err, nil
	}
	if err != nil {
		return nil, err
	}
	damage = c.damageIn(m, log)
	if !errors.Is(damage, persistentlog.ErrDamaged) {
		damage, err = nil, damage
	}
	return damage, errors.Join(err, log.Close())
}

// damageIn looks at a log that is open.
func (c *Config) damageIn(m Member, log persistentlog.PersistentLog) error {
	path := filepath.Join(c.DataDir(m), damageName)
	text, err := os.ReadFile(path)
	if err == nil {
		return fmt.Errorf("%w (detected at an earlier start): %s", errOpens, bytes.TrimSpace(text))
	}
	if !errors.Is(err, fs.ErrNotExist) {
		return fmt.Errorf("config: %w", err)
	}
	state, err := log.Load(raft.DefaultGroup)
	if err == nil && state.Hard.Lost {
		err = fmt.Errorf("%w: acknowledged entries are missing in %s", errOpens, c.logDir(m))
	}
	return err
}

// repair replaces a store that is damaged.
func (c *Config) repair(ctx context.Context, m Member) error {
	if several, err := exists(filepath.Join(c.DataDir(m), groupsName)); err != nil {
		return err
	} else if several {
		return fmt.Errorf("config: the store in %s has several groups, but a repair checks only the default group; "+
			"replace the store manually: confirm that every group has a majority without this server, "+
			"then join with a new data directory and replace the member in each group",
			c.DataDir(m))
	}
	kept := filepath.Join(c.DataDir(m), keptName)
	if there, err := exists(kept); err != nil {
		return err
	} else if there {
		return fmt.Errorf("%w: %s still contains the damaged store from an earlier repair: move it away (or delete "+
			"it if it is no longer needed), then start the server again", ErrNotRepaired, kept)
	}
	stores, err := storesNamed(c.logDir(m))
	if err != nil {
		return err
	}
	r := raft.Repair{Server: m.ID, Address: m.Address}
	if _, err := rand.Read(r.New[:]); err != nil {
		return fmt.Errorf("config: %w", err)
	}
	if err := c.mayRepair(ctx, m, &r, stores); err != nil {
		return err
	}
	return c.moveStore(m, r)
}

// storesNamed returns the ids of stores that the identity file and the witness of a log name (docs/format.md). Either of
// them may be damaged. Only an id that the cluster knows counts.
func storesNamed(log string) (stores []raft.StoreID, err error) {
	text, err := os.ReadFile(filepath.Join(log, identityName))
	if ignoreMissing(err) != nil {
		return nil, fmt.Errorf("config: %w", err)
	}
	for line := range strings.Lines(string(text)) {
		if value, ok := strings.CutPrefix(strings.TrimSpace(line), "store "); ok {
			if id, err := raft.ParseStoreID(value); err == nil {
				stores = append(stores, id)
			}
		}
	}
	witness, err := os.ReadFile(filepath.Join(log, "witness"))
	if ignoreMissing(err) != nil {
		return nil, fmt.Errorf("config: %w", err)
	}
	const slotBytes, usedBytes = 4096, 40
	for at := 0; at+usedBytes <= len(witness) && at <= slotBytes; at += slotBytes {
		slot := witness[at : at+usedBytes]
		if crc32.Checksum(slot[:36], castagnoli) == binary.BigEndian.Uint32(slot[36:]) {
			stores = append(stores, raft.StoreID(slot[8:24]))
		}
	}
	return stores, nil
}

// moveStore begins to replace a store. The first file makes a start go on with it if it is interrupted.
func (c *Config) moveStore(m Member, r raft.Repair) error {
	dir := c.DataDir(m)
	text, err := json.Marshal(storePair{Old: r.Old.String(), New: r.New.String()})
	if err != nil {
		return fmt.Errorf("config: %w", err)
	}
	// The new store must not begin an empty cluster, whatever happens from here on, and whatever version opens it.
	if err := writeDurably(filepath.Join(dir, joinedName), joinedText); err != nil {
		return err
	}
	if err := writeDurably(filepath.Join(dir, repairName), string(text)+"\n"); err != nil {
		return err
	}
	return c.resumeRepair(m)
}

// begunRepair reads which repair has begun, if there is one.
func (c *Config) begunRepair(m Member) (r raft.Repair, begun bool, err error) {
	path := filepath.Join(c.DataDir(m), repairName)
	text, err := os.ReadFile(path)
	if errors.Is(err, fs.ErrNotExist) {
		return r, false, nil
	}
	var stores storePair
	r.Server, r.Address = m.ID, m.Address
	if err == nil {
		err = json.Unmarshal(text, &stores)
	}
	if err == nil {
		r.Old, err = raft.ParseStoreID(stores.Old)
	}
	if err == nil {
		r.New, err = raft.ParseStoreID(stores.New)
	}
	if err != nil {
		return r, false, fmt.Errorf("config: %s: %w", path, err)
	}
	return r, true, nil
}

// resumeRepair moves the store of a repair that has begun, as far as that is not done yet, and formats the new one.
func (c *Config) resumeRepair(m Member) error {
	r, begun, err := c.begunRepair(m)
	if err != nil || !begun {
		return err
	}
	stores, err := storesNamed(c.logDir(m))
	if err != nil {
		return err
	}
	if made, err := c.formatted(m); err != nil || made && slices.Contains(stores, r.New) {
		return err
	}
	if err := c.moveAway(m); err != nil {
		return fmt.Errorf("config: moving the damaged store: %w", err)
	}
	return c.formatStore(m, r.New)
}

// storeParts are moved in this order, so that the log says whose store it is until the end.
var storeParts = []string{snapshotsName, momentsName, restoredName, damageName, logName}

// moveAway moves the parts of a store into the directory for it. A part that is there has been moved before. If a part cannot
// be moved, as a mount point, all are moved back, and the repair has not begun.
func (c *Config) moveAway(m Member) (err error) {
	dir, kept := c.DataDir(m), filepath.Join(c.DataDir(m), keptName)
	held, err := persistentlog.Hold(c.logDir(m))
	switch {
	case err == nil:
		defer func() { err = errors.Join(err, held.Close()) }()
	case !errors.Is(err, fs.ErrNotExist): // it was moved before an interruption
		return err
	}
	if err := os.MkdirAll(kept, 0o700); err != nil {
		return err
	}
	for _, name := range storeParts {
		moved, err := exists(filepath.Join(kept, name))
		if err != nil {
			return err
		}
		if moved {
			continue
		}
		if err := ignoreMissing(os.Rename(filepath.Join(dir, name), filepath.Join(kept, name))); err != nil {
			return errors.Join(fmt.Errorf("%w; replace the store by hand", err), c.moveBack(m))
		}
	}
	return errors.Join(syncDir(kept), syncDir(dir))
}

// moveBack undoes what moveAway has done.
func (c *Config) moveBack(m Member) error {
	dir, kept := c.DataDir(m), filepath.Join(c.DataDir(m), keptName)
	for _, name := range storeParts {
		stayed, err := exists(filepath.Join(dir, name))
		if err != nil {
			return err
		}
		if stayed {
			continue
		}
		if err := ignoreMissing(os.Rename(filepath.Join(kept, name), filepath.Join(dir, name))); err != nil {
			return err
		}
	}
	if err := errors.Join(os.Remove(kept), syncDir(dir)); err != nil { // it is empty, or something is in two places
		return err
	}
	return removeDurably(filepath.Join(dir, repairName))
}
