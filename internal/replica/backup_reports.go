package replica

import (
	"cmp"
	"fmt"
	"sync"
	"sync/atomic"
	"time"

	"github.com/oarlock/oarlock/internal/wire"
	"github.com/oarlock/oarlock/persistentlog"
	"github.com/oarlock/oarlock/raft"
)

// A client reports each backup that it has stored to the servers that it can reach. The leader and its followers
// exchange the newest report regularly, so a server that was down or has just joined learns it too. The report is not
// part of the replicated state (design/backups.md#reports).

const (
	// lastBackupRecord is the name of the local record that holds a backupMark.
	lastBackupRecord = "last_backup"
	// lastBackupInterval is how often a replica sends its backupMark to other members.
	lastBackupInterval = 10 * time.Second
)

// backupMark describes a stored backup.
type backupMark struct {
	Index raft.Index `msgpack:"index"` // the backup's last entry
	Time  int64      `msgpack:"time"`  // the backup has all writes acknowledged before this Unix time, in nanoseconds
	// LagMax is set by an archiver, which promises a newer mark before Time is this old (design/backups.md#reports).
	LagMax time.Duration `msgpack:"lag_max,omitempty"`
	// Archived is true if an archiver has reported this backup or any other. Use merge to set it.
	Archived bool `msgpack:"archived,omitempty"`
}

// follows reports whether m is newer than other, by index and then by time. A backup of a later entry thus replaces a
// mark whose time came from a wrong clock. LagMax decides last.
func (m backupMark) follows(other backupMark) bool {
	return cmp.Or(cmp.Compare(m.Index, other.Index), cmp.Compare(m.Time, other.Time), cmp.Compare(m.LagMax, other.LagMax)) > 0
}

// merge returns the newer of two marks, which remembers an archiver that either has seen.
func (m backupMark) merge(other backupMark) backupMark {
	archived := m.hasSeenArchiver() || other.hasSeenArchiver()
	if other.follows(m) {
		m = other
	}
	m.Archived = archived
	return m
}

func (m backupMark) hasSeenArchiver() bool { return m.Archived || m.LagMax > 0 }

// lastBackup is a replica's knowledge of the group's last good backup.
type lastBackup struct {
	basePart
	storeMu sync.Mutex                 // held while the record is written; a turn never takes it
	stored  atomic.Pointer[backupMark] // the newest stored mark; nil if no backup is known
	ahead   atomic.Uint64              // the index of the latest report that was past the end of the log

	// Only turns use these fields.
	sendAt  time.Duration
	sent    *backupMark // the mark that was sent last; nil if it must be sent again
	storing bool
}

func (l *lastBackup) mark() backupMark { return *cmp.Or(l.stored.Load(), &backupMark{}) }

func (l *lastBackup) addStatus(st *GroupStatus) {
	st.BackedUp = max(uint64(l.mark().Index), l.ahead.Load())
	if m := l.stored.Load(); m != nil {
		st.LastBackup, st.ArchiveLagMax = time.Unix(0, m.Time).UTC(), m.LagMax
		st.Archived = m.hasSeenArchiver()
	}
}

// publish makes m the newest stored mark.
func (l *lastBackup) publish(m backupMark) {
	l.stored.Store(&m)
	if m.LagMax > 0 {
		l.r.shared.archived.Store(true)
	}
}

// store merges a mark with the stored one, and makes the result durable. records may be nil.
func (l *lastBackup) store(records persistentlog.Records, group raft.GroupID, m backupMark) error {
	l.storeMu.Lock()
	defer l.storeMu.Unlock()
	if m = l.mark().merge(m); m == l.mark() {
		return nil
	}
	value, err := wire.EncodeClientValue(m)
	if err == nil && records != nil {
		err = records.WriteRecord(group, lastBackupRecord, value)
	}
	if err != nil {
		return fmt.Errorf("cannot store the time of the last backup; check the disk that holds the snapshots: %w", err)
	}
	l.publish(m)
	return nil
}

// load reads the stored backupMark. An unreadable record is reported but does not stop the replica, because the other
// members send the mark again.
func (l *lastBackup) load(*raft.State) error {
	var m backupMark
	if err := l.r.readRecord(lastBackupRecord, &m); err != nil {
		l.r.emitEvent(Event{Kind: EventProblem, Err: fmt.Errorf("the time of the last backup is unknown until another server reports it: %w", err)})
	} else if m.Index != 0 {
		l.publish(m)
	}
	return nil
}

// turn sends the backupMark from a leader to all members, and from a follower to the leader, every lastBackupInterval. It
// needs no timer, because both have a turn at every heartbeat. A group that can go quiet may have no later turn, so it
// sends at once if the mark is new or a member has become reachable again.
func (l *lastBackup) turn(now time.Duration) {
	r := l.r
	m := l.stored.Load()
	if m == nil || r.leader == 0 {
		l.sent = nil
		return
	}
	cannotWait := m != l.sent && r.quiet.hasLinks()
	if now < l.sendAt && !cannotWait {
		return
	}
	l.sendAt, l.sent = now+lastBackupInterval, m
	for _, member := range r.membership.Members() {
		isRecipient := r.role == raft.RoleLeader || member.ID == r.leader
		if isRecipient && member.ID != r.shared.identity.Server {
			r.sendNotice(member, topicLastBackup, m)
		}
	}
}

// sendAgain flags the backupMark as unsent. It is called when a member may lack the mark: it is new, or reachable again.
func (l *lastBackup) sendAgain() { l.sent = nil }

func (l *lastBackup) receive(from *raft.Message, body []byte) error {
	r := l.r
	var m backupMark
	if err := wire.DecodeClientValue(body, &m); err != nil {
		return err
	}
	records, group := r.shared.records(), r.group.ID
	known := l.mark()
	if _, member := r.membership.Find(from.From, from.FromStore); !member || l.storing || known.merge(m) == known {
		return nil
	}
	l.storing = true
	r.addJob(&funcJob{
		what: "write a record", lane: LaneFill, // in the other queues, the write would delay commands or wait for a snapshot
		run: func() error {
			// The marks of many groups queue for the disk, and a write cannot be cancelled. They would delay the last
			// snapshots, and could outlast Close. The sender repeats its mark after the next start.
			if r.shared.Problems.IsStopping() {
				return nil
			}
			return l.store(records, group, m)
		},
		then: func(_ time.Duration, j *funcJob) {
			l.storing = false
			if j.failure != nil {
				r.emitEvent(Event{Kind: EventProblem, Err: j.failure})
			}
		},
	})
	return nil
}

// IsArchived reports whether some replica has had a report from an archiver.
func (s *Shared) IsArchived() bool { return s.archived.Load() }
