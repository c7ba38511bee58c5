package config

import (
	"context"
	"errors"
	"fmt"
	"path/filepath"
	"slices"
	"time"

	"github.com/oarlock/oarlock/client"
	"github.com/oarlock/oarlock/persistentlog"
	"github.com/oarlock/oarlock/raft"
)

// repairPause lies between two questions to the leader.
const repairPause = 500 * time.Millisecond

// othersClient returns a client that talks to the other members.
func (c *Config) othersClient(m Member) (*client.Client, error) {
	addresses := c.ClientAddresses()
	delete(addresses, m.ID)
	if len(addresses) == 0 {
		return nil, fmt.Errorf("%w: the configuration lists no other server from which to fetch the data", ErrNotRepaired)
	}
	dial, err := c.ClientDial(c.TLSFor(m))
	if err != nil {
		return nil, err
	}
	return client.New(client.Options{Addresses: addresses, Cluster: c.Cluster, Dial: dial, Sessionless: true})
}

// mayRepair asks the leader until it allows that a store is replaced, and sets r.Old. stores are what the damaged store
// may be.
func (c *Config) mayRepair(ctx context.Context, m Member, r *raft.Repair, stores []raft.StoreID) error {
	cl, err := c.othersClient(m)
	if err != nil {
		return err
	}
	defer cl.Close() //nolint:errcheck // it has no session to end
	for {
		err := allowed(ctx, cl, r, stores)
		if err == nil || errors.Is(err, errUnknownStore) {
			return err
		}
		select {
		case <-ctx.Done():
			return fmt.Errorf("%w: %w. Nothing was changed. A repair needs a leader among the other servers: "+
				"make sure that they are running, then try again", ErrNotRepaired, err)
		case <-time.After(repairPause):
		}
	}
}

// errUnknownStore means that a repair would replace a store that is not the damaged one.
var errUnknownStore = errors.New("config: the cluster has a different store recorded for this server")

// allowed asks once. A call that gets no answer ends early enough for ctx to see why.
func allowed(ctx context.Context, cl *client.Client, r *raft.Repair, stores []raft.StoreID) error {
	ctx, cancel := context.WithTimeout(ctx, 10*repairPause)
	defer cancel()
	at, err := cl.Members(ctx)
	if err != nil {
		return fmt.Errorf("asking the leader: %w", err)
	}
	member, ok := at.Membership.Member(r.Server)
	if !ok {
		return fmt.Errorf("%w: server %d is not a member", errUnknownStore, r.Server)
	}
	if !slices.Contains(stores, member.Store) {
		return fmt.Errorf("%w: the recorded store is %s. If server %d is not running on that store, "+
			"replace the store by hand (`oarlock join`, then `oarlock member replace`)",
			errUnknownStore, member.Store, r.Server)
	}
	r.Old = member.Store
	plan, err := cl.PlanMembership(ctx, r.Change(at))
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

// rejoin has the leader replace the old store by the new one, on which the server runs now.
func (s *Server) rejoin(c *Config, r raft.Repair) {
	ctx, cancel := s.untilDone()
	defer cancel()
	cl, err := c.othersClient(s.Member)
	if err != nil {
		s.logger.Error("the repaired store is not a member yet", "error", err)
		return
	}
	defer cl.Close() //nolint:errcheck // it has no session to end
	for {
		at, err := cl.Members(ctx)
		if err == nil {
			switch r.Next(at, true, nil) {
			case raft.RepairDone:
				if err := removeDurably(filepath.Join(c.DataDir(s.Member), repairName)); err != nil {
					s.logger.Warn("cannot remove the marker file of a completed repair", "error", err)
				}
				s.logger.Info("repaired: the new store is a member", "store", r.New)
				return
			case raft.RepairStop:
				s.logger.Error("the repaired store cannot become a member: the server was removed, or the "+
					"membership lists a different store for it",
					"store", r.New, "old", r.Old)
				return
			default:
				_, err = cl.ChangeMembership(ctx, r.Change(at))
			}
		}
		if err != nil && ctx.Err() == nil {
			s.logger.Info("the repaired store is not a member yet", "error", err)
		}
		select {
		case <-ctx.Done():
			return
		case <-time.After(repairPause):
		}
	}
}

// watchStore ends a repair that has begun, and notes damage that shows itself only while the server runs.
func (s *Server) watchStore(c *Config, log persistentlog.PersistentLog) {
	r, begun, err := c.begunRepair(s.Member)
	if begun {
		s.accepting.Go(func() { s.rejoin(c, r) })
	}
	kept := filepath.Join(c.DataDir(s.Member), keptName)
	there, lookErr := exists(kept)
	if err = errors.Join(err, lookErr); err != nil {
		s.SetTrouble("repair", err)
	} else if there {
		s.SetTrouble("repair", fmt.Errorf("%s holds the damaged store that was replaced: delete it when it is no "+
			"longer needed; until then, the server cannot repair itself again", kept))
	}
	s.accepting.Go(func() {
		<-s.Done()
		if err := s.Err(); errors.Is(err, persistentlog.ErrDamaged) {
			s.noteDamage(c, err)
		}
	})
	if s.damaged != nil {
		s.accepting.Go(func() { s.watchDamage(c) })
	}
	if c.Log.Repair {
		s.scrubber = scrub(log, func(damage error) { s.foundDamage(c, damage) })
	}
}
