package replica

import (
	"errors"
	"fmt"
	"strings"
	"time"

	"github.com/oarlock/oarlock/raft"
)

// A server works on slow disks and links, but its operator must learn which part is slow. That is a note, not a problem,
// so it changes no verdict (design/consensus.md#slow-links).

const (
	// slowDelayMin is the shortest sync or round trip that gets a note, however short the configured timeouts are.
	slowDelayMin = 100 * time.Millisecond
	// narrowRateMax is the rate, in bytes per second, below which a full link gets a note. A snapshot fills any link.
	narrowRateMax = 100_000_000 / 8
)

func roundDelay(d time.Duration) time.Duration {
	if d < time.Second {
		return d.Round(10 * time.Millisecond)
	}
	return d.Round(100 * time.Millisecond)
}

// timeoutAdvice names settings that are at least as long as the needed minimum election timeout.
func timeoutAdvice(needed time.Duration) string {
	minimum := (needed + needed/10).Truncate(time.Second) + time.Second
	return fmt.Sprintf("set timing.election_timeout_min to %v and timing.election_timeout_max to %v on all servers", minimum, 2*minimum)
}

// slowness is the part of a replica that reports a raised election timeout. The leader of the default group also names the
// members that are far away, and every leader names those whose priority has no effect.
type slowness struct {
	basePart
	noted  bool // the server's status has a note of this part
	nextAt time.Duration
}

func (s *slowness) turn(now time.Duration) {
	r := s.r
	if r.role != raft.RoleLeader {
		s.setNotes(nil, nil)
		return
	}
	if now < s.nextAt || r.shared.CatalogOwns(r.group.ID) {
		return
	}
	s.nextAt = now + time.Second
	st := r.node.Status()
	s.setNotes(s.distanceNote(&st), priorityNote(&st))
}

func (s *slowness) setNotes(distance, priority error) {
	noted := distance != nil || priority != nil
	if !noted && !s.noted {
		return
	}
	s.noted = noted
	id := s.r.group.ID
	s.r.shared.Notes.SetForGroup(id, fmt.Sprintf("distance in group %d", id), distance)
	s.r.shared.Notes.SetForGroup(id, fmt.Sprintf("priority in group %d", id), priority)
}

// priorityNote explains why a leader does not transfer leadership to a voter with a higher priority. It names no group, so
// that the equal notes of many groups appear once.
func priorityNote(st *raft.Status) error {
	var notes []string
	for _, p := range st.Progress {
		switch {
		case p.Priority <= st.Priority || !st.Membership.IsVoter(p.ID, p.Store):
		case p.Declines:
			notes = append(notes, fmt.Sprintf("the priority of server %d has no effect for now, "+
				"because that server has given up leadership for a slow or faulty link; check its network", p.ID))
		case p.Distant:
			notes = append(notes, fmt.Sprintf("the priority of server %d has no effect, "+
				"because that server is far from a majority, and each write would wait for a round trip; to let it lead anyway, %s",
				p.ID, timeoutAdvice(p.RoundTrip)))
		}
	}
	if len(notes) == 0 {
		return nil
	}
	return errors.New(strings.Join(notes, "; "))
}

func (s *slowness) distanceNote(st *raft.Status) error {
	if s.r.group.ID != raft.DefaultGroup {
		return nil
	}
	var distant []string
	for _, p := range st.Progress {
		if p.RoundTrip >= slowDelayMin && raft.NeededTimeout(p.RoundTrip, 0) > s.r.group.ElectionTimeoutMin && p.Silent < st.ElectionTimeoutMax {
			distant = append(distant, fmt.Sprintf("%v to server %d", roundDelay(p.RoundTrip), p.ID))
		}
	}
	if len(distant) == 0 || st.ElectionTimeoutMin == s.r.group.ElectionTimeoutMin {
		return nil
	}
	return fmt.Errorf("the network is slow: a round trip takes %s, and each write waits for one; unless a link is full, %s",
		strings.Join(distant, " and "), timeoutAdvice(st.ElectionTimeoutMin))
}

func (s *slowness) addStatus(st *GroupStatus) {
	if st.ElectionTimeoutMin != s.r.group.ElectionTimeoutMin {
		st.RaisedTimeout = st.ElectionTimeoutMax
	}
}

func (s *slowness) stop(error) { s.setNotes(nil, nil) }

// SlownessNotes returns the notes about this server's disk, and about the links on which it receives.
// configured is the minimum election timeout, and sync is the duration of a sync of the log.
func (s *Shared) SlownessNotes(configured, sync time.Duration) (notes []string) {
	if sync >= slowDelayMin && raft.NeededTimeout(0, sync) > configured {
		notes = append(notes, fmt.Sprintf("the disk is slow: a sync of the log takes %v, and each write waits for one; use a faster disk, or %s",
			roundDelay(sync), timeoutAdvice(raft.NeededTimeout(0, sync))))
	}
	for _, p := range s.options.Transport.Status().Peers {
		if p.FullRate > 0 && p.FullRate < narrowRateMax {
			notes = append(notes, fmt.Sprintf("the link from server %d is full at %.1f Mbit/s, so 1 MB takes %v and later writes wait behind it; "+
				"use a faster link, write less, or give calls a longer timeout (--timeout); "+
				"if the link is fast, check both servers for busy processors",
				p.ID, float64(p.FullRate)*8/1e6, roundDelay(1e6*time.Second/time.Duration(p.FullRate))))
		}
	}
	return notes
}
