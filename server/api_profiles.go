package server

import (
	"maps"
	"slices"
	"time"

	"github.com/oarlock/oarlock/internal/replica"
	"github.com/oarlock/oarlock/internal/replica/profiles"
	"github.com/oarlock/oarlock/internal/wire"
	"github.com/oarlock/oarlock/raft"
)

// Profile is what a member announces about itself, such as the address of the application's own API. Its fields are Name, a
// string, Tags, a map from string to string, and Mark, which is empty, MarkSpare or MarkWitness. The name and the tags may
// have up to 1,024 bytes and 32 tags. A key has 1 to 64 ASCII letters, digits, dots, hyphens and underscores. Profile.Validate
// checks these limits.
type Profile = wire.Profile

// MarkSpare, as the Mark of its Profile, lets a learner take the vote of a dead server. See Options.ReplaceAfter.
const MarkSpare = wire.MarkSpare

// MarkWitness is the Mark that a server announces while it runs with Options.Witness. Do not set it yourself.
const MarkWitness = wire.MarkWitness

// Profiles returns the profiles of a group's members, as far as this server knows them. Members with an empty
// profile are left out. The profile of a member that is down is the last one that it announced. The caller owns the result.
func (s *Server) Profiles(group raft.GroupID) map[raft.ServerID]Profile {
	found := make(map[raft.ServerID]Profile)
	if g := s.group(group); g != nil && s.shared.Profiles.Any() {
		s.shared.Profiles.Collect(g.status().Membership, found)
	}
	return found
}

// clientProfiles returns the profiles for a status response. It includes this server's, even if it is not a member.
func (s *Server) clientProfiles(groups []wire.ClientGroup) (list []wire.ClientProfile) {
	if !s.shared.Profiles.Any() {
		return nil
	}
	found, self := make(map[raft.ServerID]Profile), s.shared.Identity()
	for _, g := range groups {
		maps.Copy(found, s.Profiles(raft.GroupID(g.Group)))
	}
	delete(found, self.Server) // This entry may belong to the server's previous store, if a membership still lists it.
	s.shared.Profiles.Collect(raft.Membership{Voters: []raft.Member{{ID: self.Server, Store: self.Store}}}, found)
	for _, id := range slices.Sorted(maps.Keys(found)) {
		list = append(list, wire.ClientProfile{ID: uint64(id), Profile: found[id]})
	}
	return list
}

// profileHost adapts a Server to profiles.Host.
type profileHost struct{ *Server }

func (h profileHost) Now() time.Duration { return h.clock.Now() }

func (h profileHost) Go(f func()) { h.pool.run(f) }

func (h profileHost) Changed() { h.wakeGroup(raft.DefaultGroup) }

func (h profileHost) Report(err error) { h.hub.publish([]Event{{Kind: EventProblem, Err: err}}) }

func (h profileHost) Reply(to *raft.Message, notices []profiles.Notice) {
	var messages []raft.Message
	for i := range notices {
		messages = h.appendNotice(messages, to.Group, replica.SenderOf(to), replica.TopicProfile, &notices[i])
	}
	if len(messages) > 0 {
		h.options.Transport.Send(messages)
	}
}
