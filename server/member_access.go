package server

import (
	"math/rand/v2"
	"net"
	"slices"
	"sync/atomic"
	"time"

	"github.com/oarlock/oarlock/internal/catalog"
	"github.com/oarlock/oarlock/internal/replica"
	"github.com/oarlock/oarlock/internal/wire"
	"github.com/oarlock/oarlock/raft"
)

// accessTransport is a transport that has rules of its own about who may connect. See package internal/node.
type accessTransport interface {
	RestrictClient(conn net.Conn, isMember func(raft.ServerID) bool) wire.RequestCheck
	Revocations() (lines []string, ok bool)
	InheritRevocations(lines []string) error
}

func (b clientBackend) Restrict(conn net.Conn) wire.RequestCheck {
	if t, ok := b.options.Transport.(accessTransport); ok {
		return t.RestrictClient(conn, b.mayBeMember)
	}
	return nil
}

// mayBeMember reports whether this server knows a server as the member of any group, or knows no members yet.
func (s *Server) mayBeMember(id raft.ServerID) bool {
	if ids := s.memberIDs.Load(); ids == nil || len(*ids) == 0 || (*ids)[id] {
		return true
	}
	// A removed server may still lead a shard that has no replica here, and must report its move to the catalog.
	state := s.shared.CatalogCopy()
	return state != nil && slices.ContainsFunc(state.Groups, func(r *catalog.Record) bool {
		return r.IsCurrent() && slices.ContainsFunc(r.Members, func(m catalog.Store) bool { return m.Server == id })
	})
}

// publishMemberIDs updates the answers of mayBeMember. The caller holds s.peersMu.
func (s *Server) publishMemberIDs() {
	ids := make(map[raft.ServerID]bool)
	for m := range s.peerUses {
		ids[m.ID] = true
	}
	s.memberIDs.Store(&ids)
}

// revocationGate keeps a joining server empty until it has the revocations of the cluster (design/operations.md#revocation).
// A store with data has therefore passed the gate, and needs no record of that.
type revocationGate struct {
	closed  atomic.Bool
	senders chan raft.Message // the senders and groups of dropped messages
}

// close closes the gate of a server that has credentials and no initial members. Call it before the transport starts.
func (g *revocationGate) close(o *Options) {
	if t, ok := o.Transport.(accessTransport); ok && o.Group.ID != 0 && len(o.Group.Founders) == 0 {
		_, hasCredentials := t.Revocations()
		g.senders = make(chan raft.Message, 1)
		g.closed.Store(hasCredentials)
	}
}

// drops reports whether a message must not reach its replica. Notices pass, because they bring no data.
func (g *revocationGate) drops(m *raft.Message) bool {
	if !g.closed.Load() || m.Type == raft.MessageNotice {
		return false
	}
	select {
	case g.senders <- raft.Message{Group: m.Group, From: m.From, FromStore: m.FromStore}:
	default:
	}
	return true
}

// startInheritingRevocations opens the gate at once for a server that has joined before, and otherwise in the background.
func (s *Server) startInheritingRevocations() {
	g := &s.revocations
	if !g.closed.Load() {
		return
	}
	if s.group(s.options.Group.ID).status().Born {
		g.closed.Store(false)
		return
	}
	go func() {
		for g.closed.Load() {
			select {
			case m := <-g.senders:
				g.closed.Store(!s.inheritRevocations(m.Group, replica.SenderOf(&m)))
			case <-s.Done():
				return
			}
		}
	}()
}

// inheritRevocations makes one attempt, and reports whether it has succeeded. A failed one lasts for surveyTimeout.
func (s *Server) inheritRevocations(group raft.GroupID, from raft.Member) bool {
	id, responses := rand.Uint64(), make(chan wire.ReplicaReport, 1)
	s.surveys.running.Store(id, responses)
	defer s.surveys.running.Delete(id)
	s.options.Transport.Send(s.appendNotice(nil, group, from, replica.TopicSurvey, &wire.SurveyRequest{Survey: id, Revocations: true}))
	timeout := time.After(surveyTimeout)
	for {
		select {
		case report := <-responses:
			err := s.options.Transport.(accessTransport).InheritRevocations(report.Revoked)
			s.SetProblem("inherited revocations", err)
			if err == nil {
				return true
			}
			// The leader then gives up the addition, and passes the reason to the operator.
			s.options.Transport.Send(s.appendNotice(nil, group, from, replica.TopicStopped, wire.Cause(err)))
		case <-timeout:
			return false
		case <-s.Done():
			return false
		}
	}
}
