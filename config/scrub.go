package config

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"sync/atomic"
	"time"

	"github.com/oarlock/oarlock/persistentlog"
	"github.com/oarlock/oarlock/raft"
	"github.com/oarlock/oarlock/server"
)

const (
	// scrubBytes is how much of the log is read at once, and scrubRest how many times as long nothing is read then.
	scrubBytes, scrubRest = 1 << 20, 10
	// scrubEvery lies between two readings of the whole log.
	scrubEvery = 24 * time.Hour
	// scrubEndMax is how long a server that closes waits for such a read.
	scrubEndMax = time.Second
)

// scrubber reads the whole log in the background, at most a tenth of the time. A server with log.repair has one: damage
// in old entries is found while the other servers still have them, and not when two servers are damaged.
type scrubber struct {
	stop  chan struct{}
	ended chan struct{}
	whole atomic.Int64 // how often the whole log was read, and is sound
}

// scrub calls found with the damage that it finds.
func scrub(log persistentlog.PersistentLog, found func(error)) *scrubber {
	b := &scrubber{stop: make(chan struct{}), ended: make(chan struct{})}
	go func() {
		defer close(b.ended)
		for {
			if err := b.readAll(log); errors.Is(err, persistentlog.ErrDamaged) {
				found(err)
				return
			} else if err == nil {
				b.whole.Add(1)
			}
			if !b.rest(scrubEvery) {
				return
			}
		}
	}()
	return b
}

// readAll reads a log that grows and is compacted meanwhile.
func (b *scrubber) readAll(log persistentlog.PersistentLog) error {
	state, err := log.Load(raft.DefaultGroup)
	for next := state.First; err == nil && next < state.Next; {
		began := time.Now()
		var blocks []raft.Block
		blocks, err = log.Blocks(raft.DefaultGroup, next, state.Next, scrubBytes)
		switch {
		case errors.Is(err, persistentlog.ErrCompacted):
			var now persistentlog.State
			now, err = log.Load(raft.DefaultGroup)
			next = max(next+1, now.First)
		case err == nil:
			next = blocks[len(blocks)-1].Next()
		}
		if !b.rest(scrubRest * time.Since(began)) {
			return nil
		}
	}
	return err
}

// rest reports whether the scrubber is to go on after a pause.
func (b *scrubber) rest(pause time.Duration) bool {
	timer := time.NewTimer(pause)
	defer timer.Stop()
	select {
	case <-b.stop:
		return false
	case <-timer.C:
		return true
	}
}

// end has the scrubber let go of the log. It may be called again.
func (b *scrubber) end() error {
	if b == nil {
		return nil
	}
	select {
	case <-b.stop:
	default:
		close(b.stop)
	}
	select {
	case <-b.ended:
		return nil
	case <-time.After(scrubEndMax):
		return fmt.Errorf("%w: a read of the log is stuck", server.ErrStuck)
	}
}

// noteDamage writes down for the next start why the store is to be replaced: it may open all the same.
func (s *Server) noteDamage(c *Config, damage error) {
	path := filepath.Join(c.DataDir(s.Member), damageName)
	if err := os.WriteFile(path, []byte(damage.Error()+"\n"), 0o600); err != nil {
		s.logger.Error("cannot record the damage for the next start", "error", err)
	}
}

// foundDamage deals with damage that has not stopped the server yet.
func (s *Server) foundDamage(c *Config, damage error) {
	s.noteDamage(c, damage)
	s.SetTrouble("damage", fmt.Errorf("the store is damaged; the server replaces it at its next start: %w", damage))
	s.foundBad.Store(true)
}
