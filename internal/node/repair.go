package node

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/oarlock/oarlock/client"
	"github.com/oarlock/oarlock/internal/contradiction"
	"github.com/oarlock/oarlock/internal/node/datadir"
	"github.com/oarlock/oarlock/internal/system/clock"
	"github.com/oarlock/oarlock/internal/system/progress"
	"github.com/oarlock/oarlock/persistentlog"
	"github.com/oarlock/oarlock/raft"
)

var (
	// ErrNotRepaired reports that a damaged store was not replaced, but that a later attempt may succeed.
	ErrNotRepaired = errors.New("config: the damaged store was not replaced")
	// ErrNotDamaged reports that there is nothing to repair.
	ErrNotDamaged = errors.New("the store is not damaged")
	// ErrUnknownStore reports that the membership does not list the damaged store, so a repair would replace the wrong store.
	ErrUnknownStore = errors.New("the cluster has a different store recorded for this server")

	// errPartialDamage reports damage that does not prevent the store from being opened.
	errPartialDamage = fmt.Errorf("%w in part", persistentlog.ErrDamaged)
)

const (
	// repairRetryDelay is the delay between two requests to the leader.
	repairRetryDelay = 500 * time.Millisecond
	// repairRequestTimeout limits one request, so that the final error can give the reason instead of only a timeout.
	// It allows for new TLS connections and several calls at a round trip of 700 ms.
	repairRequestTimeout = 15 * time.Second
)

// Repair replaces the damaged store of a stopped server. It asks the leader for permission until ctx is done.
func Repair(ctx context.Context, s *Spec) error {
	if err := s.resumeRepair(); err != nil {
		return err
	}
	if err := s.refuseContradiction(); err != nil {
		return err
	}
	switch err := s.findDamage(); {
	case err == nil:
		return fmt.Errorf("%s: %w", s.Self.Dir, ErrNotDamaged)
	case !errors.Is(err, persistentlog.ErrDamaged):
		return err
	}
	return s.replaceStore(ctx)
}

// findDamage opens the store and returns an error that matches persistentlog.ErrDamaged if it is damaged.
func (s *Spec) findDamage() error {
	if s.Log.Kind == LogMemory {
		return nil
	}
	log, err := s.openLog(discardLogger)
	if err != nil {
		return err
	}
	damage := s.findPartialDamage(log)
	if err := log.Close(); err != nil {
		return fmt.Errorf("cannot close the log after checking it: %v", err) //nolint:errorlint // Matching ErrDamaged would make the caller move an open log.
	}
	return damage
}

// findPartialDamage returns an error that matches errPartialDamage if an open log is known to be damaged.
func (s *Spec) findPartialDamage(log persistentlog.PersistentLog) error {
	groups, err := s.recordStoredGroups(log)
	if err != nil {
		return err
	}
	description, recorded, err := s.Self.Dir.RecordedDamage()
	if err != nil {
		return err
	}
	if recorded {
		return fmt.Errorf("%w (detected at an earlier start): %s", errPartialDamage, description)
	}
	for _, group := range withDefaultGroup(groups) {
		if state, err := log.Load(group); err != nil {
			return err
		} else if state.Hard.Lost {
			return fmt.Errorf("%w: acknowledged entries are missing in %s", errPartialDamage, s.Self.Dir.Log())
		}
	}
	return nil
}

// withDefaultGroup adds the default group to the groups of a log. A log does not list a group that it has lost entirely.
func withDefaultGroup(groups []raft.GroupID) []raft.GroupID {
	if slices.Contains(groups, raft.DefaultGroup) {
		return groups
	}
	return append([]raft.GroupID{raft.DefaultGroup}, groups...)
}

// replaceStore gets the permission of each group's leader, moves the damaged store aside and formats a new one.
func (s *Spec) replaceStore(ctx context.Context) error {
	if err := s.refuseContradiction(); err != nil {
		return err
	}
	dir := s.Self.Dir
	if kept, err := dir.KeepsDamagedStore(); err != nil {
		return err
	} else if kept {
		return fmt.Errorf("%w: %s still contains the damaged store from an earlier repair: move it away (or delete "+
			"it if it is no longer needed), then start the server again", ErrNotRepaired, dir.Damaged())
	}
	stores, err := dir.StoreIDs()
	if err != nil {
		return err
	}
	r := raft.Repair{Server: s.Self.ID, Address: s.Self.Address}
	_, _ = rand.Read(r.New[:]) // rand.Read never returns an error.
	groups, err := s.groupsToRepair(ctx, stores)
	if err != nil {
		return err
	}
	if err := s.awaitRepairPermission(ctx, &r, stores, groups); err != nil {
		return err
	}
	if err := dir.RecordGroups(groups...); err != nil { // Record the groups, so that the new store knows which to join.
		return err
	}
	if err := dir.BeginRepair(r.Old, r.New); err != nil {
		return err
	}
	return s.resumeRepair()
}

// refuseContradiction returns an error if the log of a group is known to contradict its leader's. It skips what it cannot
// read, because a repair must work on a damaged disk.
func (s *Spec) refuseContradiction() error {
	dir := s.Self.Dir
	files, err := persistentlog.OpenFiles("", persistentlog.FilesOptions{FS: dir.ReadOnlySnapshots()})
	if err != nil {
		return nil //nolint:nilerr // See above.
	}
	defer files.Close() //nolint:errcheck // The files were only read.
	// The repair itself reports these two errors.
	stores, _ := dir.StoreIDs()
	groups, _ := dir.RecordedGroups()
	for _, group := range withDefaultGroup(groups) {
		if err := contradiction.Check(files, group, stores...); errors.Is(err, contradiction.ErrFound) {
			return fmt.Errorf("%s is not repaired: %w", dir, err)
		}
	}
	return nil
}

// resumeRepair completes the local steps of a pending repair: it moves the old store aside and formats the new one.
func (s *Spec) resumeRepair() error {
	dir := s.Self.Dir
	_, replacement, pending, err := dir.PendingRepair()
	if !pending {
		return err
	}
	stores, err := dir.StoreIDs()
	if err != nil {
		return err
	}
	if formatted, err := dir.HasStore(); err != nil || formatted && slices.Contains(stores, replacement) {
		return err
	}
	if err := dir.MoveStoreAside(); err != nil {
		return fmt.Errorf("moving the damaged store: %w", err)
	}
	if err := s.refuseRemains(); err != nil { // The replacement has already run, and only its log is missing.
		return err
	}
	if err := s.keepApplication(); err != nil {
		return err
	}
	return FormatStore(s, replacement)
}

// clientOfOthers returns a client that connects to the other members. It has no session, so Close cannot lose anything.
func (s *Spec) clientOfOthers() (*client.Client, error) {
	addresses := s.otherClientAddresses()
	if len(addresses) == 0 {
		return nil, fmt.Errorf("%w: the configuration lists no other server from which to fetch the data; if the cluster has none, "+
			"restore a backup, or save what is left: see `oarlock recover --help`", ErrNotRepaired)
	}
	dial, err := s.clientDial()
	if err != nil {
		return nil, err
	}
	byID := make(map[raft.ServerID]string)
	for _, m := range s.Members {
		if m.ID != s.Self.ID && m.ClientAddress != "" {
			byID[m.ID] = m.ClientAddress
		}
	}
	return client.New(client.Options{Servers: addresses, Addresses: byID, Cluster: s.Cluster, Dial: dial, Sessionless: true})
}

// awaitRepairPermission asks the leaders of the default group and of groups for permission to repair. It repeats that
// until all agree in the same round. stores lists the possible ids of the damaged store, and r.Old is set to the id that
// the membership lists.
func (s *Spec) awaitRepairPermission(ctx context.Context, r *raft.Repair, stores []raft.StoreID, groups []raft.GroupID) error {
	c, err := s.clientOfOthers()
	if err != nil {
		return err
	}
	defer c.Close()   //nolint:errcheck // The client has no session to close.
	var refusal error // why a non-default group refused the repair in the last complete round
	for ; ; ctx = progress.Mute(ctx) {
		err := askRepairPermission(ctx, c, r, stores)
		if err == nil {
			err = askGroupsPermission(ctx, c, groups, *r)
			if refusal == nil || ctx.Err() == nil {
				refusal = err
			}
		} else if ctx.Err() == nil {
			refusal = nil
		}
		if err == nil || errors.Is(err, ErrUnknownStore) {
			return err
		}
		if !clock.Sleep(ctx, repairRetryDelay) {
			if refusal != nil {
				return fmt.Errorf("%w: %w. Nothing was changed. Each group needs a majority without this server: start its other "+
					"servers, or save its last copy with `oarlock recover --group N` and replace the store by hand. "+
					"If the group no longer exists, remove its file from %s", ErrNotRepaired, refusal, s.Self.Dir.Path(datadir.HostedName))
			}
			return fmt.Errorf("%w: %w. Nothing was changed. A repair needs a leader among the other servers: "+
				"make sure that they are running, then try again", ErrNotRepaired, err)
		}
	}
}

func askRepairPermission(ctx context.Context, c *client.Client, r *raft.Repair, stores []raft.StoreID) error {
	ctx, cancel := progress.WithTimeout(ctx, repairRequestTimeout)
	defer cancel()
	at, err := c.Members(ctx)
	if err != nil {
		return fmt.Errorf("asking the leader: %w", err)
	}
	member, ok := at.Membership.Member(r.Server)
	if !ok {
		return fmt.Errorf("%w: server %d is not a member", ErrUnknownStore, r.Server)
	}
	if !slices.Contains(stores, member.Store) {
		return fmt.Errorf("%w: the recorded store is %s. If server %d is not running on that store, "+replaceByHandAdvice,
			ErrUnknownStore, member.Store, r.Server)
	}
	r.Old = member.Store
	plan, err := c.PlanMembership(ctx, r.Change(at))
	if err != nil {
		return fmt.Errorf("asking the leader: %w", err)
	}
	if r.Next(at, false, plan.Refused) == raft.RepairMove {
		return nil
	}
	if plan.Refused != nil {
		return plan.Refused
	}
	return errors.New("another membership change is in progress")
}

// replaceByHandAdvice names both ways, because `oarlock repair` does not know how the server starts.
const replaceByHandAdvice = "replace the store by hand (with a list of members: member.replace_store in the settings file; " +
	"otherwise `oarlock join`, then `oarlock member replace`)"
