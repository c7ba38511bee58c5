package server

import (
	"errors"
	"fmt"
	"maps"
	"slices"
	"sync/atomic"

	"github.com/oarlock/oarlock/internal/panics"
	"github.com/oarlock/oarlock/internal/wire"
	"github.com/oarlock/oarlock/persistentlog"
	"github.com/oarlock/oarlock/raft"
)

// Profile is the name and the tags that a member announces, such as the address of the application's own API. Its
// fields are Name, a string, and Tags, a map from string to string. Together they may have 1,024 bytes and 32 tags. A
// key has 1 to 64 ASCII letters, digits, dots, hyphens and underscores. Its method Validate checks that.
type Profile = wire.Profile

// profilesRecord is the name of the local record that holds the profileTable's entries. Profiles belong to servers and
// not to groups, so the record is stored under the default group, even if the server does not have that group.
const profilesRecord = "profiles"

// profileState connects a server's profileTable to its transport and its disk.
type profileState struct {
	table   profileTable
	unsaved atomic.Int64 // the changes since the running write began; 0 if no write is running
}

// Profiles returns the profiles of a group's members, as far as this server knows them. Members without a name and tags
// are left out. The profile of a member that is down is the last one that it announced. The caller owns the result.
func (s *Server) Profiles(group raft.GroupID) map[raft.ServerID]Profile {
	found := make(map[raft.ServerID]Profile)
	if g := s.group(group); g != nil && s.profiles.table.used.Load() {
		s.profiles.table.collect(g.status().Membership, found)
	}
	return found
}

// clientProfiles returns the profiles for a status response. It includes this server's, even if it is not a member.
func (s *Server) clientProfiles(groups []wire.ClientGroup) (list []wire.ClientProfile) {
	if !s.profiles.table.used.Load() {
		return nil
	}
	found, self := make(map[raft.ServerID]Profile), s.shared.identity
	for _, g := range groups {
		maps.Copy(found, s.Profiles(raft.GroupID(g.Group)))
	}
	delete(found, self.Server) // A membership may still list the store that this one replaces.
	s.profiles.table.collect(raft.Membership{Voters: []raft.Member{{ID: self.Server, Store: self.Store}}}, found)
	for _, id := range slices.Sorted(maps.Keys(found)) {
		list = append(list, wire.ClientProfile{ID: uint64(id), Profile: found[id]})
	}
	return list
}

// loadProfiles reads the record. An unreadable record stops nothing, because the other servers send their entries
// again.
func (s *Server) loadProfiles() {
	var stored []profileEntry
	if records, ok := s.options.Snapshots.(persistentlog.Records); ok {
		value, err := records.ReadRecord(raft.DefaultGroup, profilesRecord)
		if err == nil {
			err = wire.DecodeClientValue(value, &stored)
		}
		if err != nil && !errors.Is(err, persistentlog.ErrNoRecord) {
			err = fmt.Errorf("the names and tags of the other members are unknown until a server reports them: %w", err)
			s.hub.publish([]Event{{Kind: EventProblem, Err: err}})
			stored = nil
		}
	}
	self := s.shared.identity
	if s.profiles.table.start(storeKey{self.Server, self.Store}, s.options.Profile, stored) {
		s.saveProfiles()
	}
}

// saveProfiles writes the record in the background. Changes that arrive during a write share the next one.
func (s *Server) saveProfiles() {
	records, ok := s.options.Snapshots.(persistentlog.Records)
	if !ok || s.profiles.unsaved.Add(1) > 1 {
		return
	}
	s.pool.run(func() {
		for changes := s.profiles.unsaved.Load(); changes > 0; changes = s.profiles.unsaved.Add(-changes) {
			// The entries in memory stay valid, and the next change writes all of them again.
			if err := writeProfiles(records, s.profiles.table.all()); err != nil {
				err = fmt.Errorf("cannot store the names and tags of the members; check the disk that holds the snapshots: %w", err)
				s.hub.publish([]Event{{Kind: EventProblem, Err: err}})
			}
		}
	})
}

func writeProfiles(records persistentlog.Records, entries []profileEntry) (err error) {
	defer panics.Recover(func() string { return "write a record" }, &err)
	value, err := wire.EncodeClientValue(entries)
	if err != nil {
		return err
	}
	return records.WriteRecord(raft.DefaultGroup, profilesRecord, value)
}

// offerProfiles sends the sender of a message the entries that it has not confirmed. Because messages trigger it, the
// exchange needs no timer.
func (s *Server) offerProfiles(m *raft.Message) {
	if t := &s.profiles.table; t.used.Load() {
		s.sendProfiles(m, t.offers(s.clock.Now(), storeKey{m.From, m.FromStore}, m.FromRun))
	}
}

func (s *Server) sendProfiles(inReplyTo *raft.Message, notices []profileNotice) {
	var messages []raft.Message
	for i := range notices {
		messages = s.appendNotice(messages, inReplyTo.Group, senderOf(inReplyTo), topicProfile, &notices[i])
	}
	if len(messages) > 0 {
		s.options.Transport.Send(messages)
	}
}

func isProfileNotice(m *raft.Message) bool {
	return m.Type == raft.MessageNotice && len(m.Notice) > 0 && noticeTopic(m.Notice[0]) == topicProfile
}

func (s *Server) handleProfileNotice(m *raft.Message) {
	if m.To != s.shared.identity.Server {
		return
	}
	var notice profileNotice
	err := wire.DecodeClientValue(m.Notice[1:], &notice)
	if err == nil {
		err = notice.Entry.Profile.Validate()
	}
	if err != nil {
		err = fmt.Errorf("notice with topic %d: %w", m.Notice[0], err)
		s.hub.publish([]Event{{Kind: EventDropped, Group: m.Group, Server: m.From, Err: err}})
		return
	}
	replies, changed := s.profiles.table.receive(storeKey{m.From, m.FromStore}, m.FromRun, notice)
	if changed {
		s.saveProfiles()
	}
	s.sendProfiles(m, replies)
}
