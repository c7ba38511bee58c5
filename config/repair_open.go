package config

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"math"
	"os"
	"path/filepath"
	"sync"
	"time"

	"github.com/oarlock/oarlock/persistentlog"
	"github.com/oarlock/oarlock/raft"
	"github.com/oarlock/oarlock/statemachine"
)

const (
	// repairWait is how long a start waits for a leader that allows a repair.
	repairWait = 30 * time.Second
	// damagePause is how often a running server looks whether its store is to be replaced, and damageRetry how long it
	// leaves that alone after a start at which no leader has allowed the repair.
	damagePause, damageRetry = time.Second, 10 * time.Minute
)

// openSoundStore opens a member's store. If it is damaged and log.repair is set, it is replaced first.
func (c *Config) openSoundStore(
	s *Server, machine statemachine.StateMachine, logger *slog.Logger,
) (persistentlog.PersistentLog, persistentlog.Snapshots, error) {
	m := s.Member
	if c.Log.Kind == LogMemory {
		return c.openStore(s, false, logger)
	}
	if err := c.resumeRepair(m); err != nil {
		return nil, nil, err
	}
	log, snapshots, err := c.openStore(s, c.Log.Repair, logger)
	switch {
	case !errors.Is(err, persistentlog.ErrDamaged):
		return log, snapshots, err
	case !c.Log.Repair && c.database != nil:
		return nil, nil, fmt.Errorf("%w. To replace the store and fetch its data from the other servers: set log.repair = true", err)
	case !c.Log.Repair:
		return nil, nil, fmt.Errorf("%w. To replace the store and fetch its data from the other servers: oarlock repair %s %d",
			err, c.named(), m.ID)
	}
	s.logger.Warn("the store is damaged; asking the leader whether it may be replaced", "error", err)
	failed := c.repairFor(m, machine)
	_, begun, lookErr := c.begunRepair(m)
	switch {
	case failed == nil:
		s.logger.Warn("the damaged store was replaced; the new store will receive its data from the other servers", "data", c.DataDir(m))
		return c.openStore(s, false, logger)
	case begun || lookErr != nil: // a part of the store may have been moved, and the next start goes on with it
		return nil, nil, errors.Join(failed, lookErr)
	case errors.Is(err, errOpens):
		// A store that has lost its end follows the leader, and counts for nothing. Other damage may have been corrected by
		// hand; if not, it is found again.
		s.logger.Error("the damaged store was not replaced", "error", failed)
		if err := ignoreMissing(os.Remove(filepath.Join(c.DataDir(m), damageName))); err != nil {
			return nil, nil, fmt.Errorf("config: %w", err)
		}
		s.repairPause = damageRetry
		if !errors.Is(failed, ErrNotRepaired) {
			s.repairPause = math.MaxInt64 // it would fail again
		}
		return c.openStore(s, false, logger)
	case errors.Is(failed, ErrNotRepaired): // and not ErrDamaged: another start may help
		return nil, nil, fmt.Errorf("%w (%v)", failed, err) //nolint:errorlint // see above
	}
	return nil, nil, fmt.Errorf("%w; %w", err, failed)
}

// named is how a command names the configuration.
func (c *Config) named() string {
	if c.path == "" {
		return "CONFIG"
	}
	return c.path
}

func (c *Config) repairFor(m Member, machine statemachine.StateMachine) error {
	if _, durable := machine.(statemachine.Durable); durable {
		if c.database != nil { // which the command cannot open
			return errors.New("the state machine has storage of its own: give the server new state machine storage, " +
				"a new database and a new data directory, " +
				"then call FormatJoining (oar_server_format_joining in C), and replace the member")
		}
		return fmt.Errorf("the state machine has storage of its own, which must be emptied together with the log: "+
			"run `oarlock repair %s %d`, empty that storage, and start the server", c.named(), m.ID)
	}
	ctx, cancel := context.WithTimeout(context.Background(), repairWait)
	defer cancel()
	return c.repair(ctx, m)
}

// Damaged returns a channel that is closed when the running server needs a repair: its store is damaged or has lost
// acknowledged data, and the other servers have a majority without it. To repair the store, close the server and open
// it again. The channel is nil if log.repair is off, or if the state machine has its own storage.
func (s *Server) Damaged() <-chan struct{} { return s.damaged }

// expectDamage makes the channel of Damaged, if the server can repair itself.
func (s *Server) expectDamage(repair bool, machine statemachine.StateMachine) {
	if _, durable := machine.(statemachine.Durable); repair && !durable {
		s.damaged, s.repairPause = make(chan struct{}), damagePause
		s.tellDamage = sync.OnceFunc(func() { close(s.damaged) })
	}
}

// CloseNow is like Close but does not transfer leadership; see server.Server. You must still call Close afterwards.
func (s *Server) CloseNow() error {
	if err := s.scrubber.end(); err != nil {
		return err
	}
	return s.Server.CloseNow()
}

// watchDamage closes s.damaged when the store is to be replaced, and the cluster can do without this server meanwhile.
func (s *Server) watchDamage(c *Config) {
	for {
		timer := time.NewTimer(s.repairPause)
		select {
		case <-s.Done():
			timer.Stop()
			return
		case <-timer.C:
		}
		st, ok := s.GroupStatus(raft.DefaultGroup)
		if ok && st.Leader != 0 && (st.LostData || s.foundBad.Load()) && s.canBeSpared(c, st.Membership) {
			s.tellDamage()
			return
		}
	}
}

// canBeSpared reports whether a repair can succeed: the others are a majority without this server, and there is room for the
// old store. Without that, closing the server would only stop the cluster.
func (s *Server) canBeSpared(c *Config, m raft.Membership) bool {
	if kept, err := exists(filepath.Join(c.DataDir(s.Member), keptName)); kept || err != nil || m.Changing() {
		return false
	}
	others := 0
	for _, p := range s.Status().Transport.Peers {
		if p.Connected && m.IsVoter(p.ID, p.Store) {
			others++
		}
	}
	return others > len(m.Voters)/2
}
