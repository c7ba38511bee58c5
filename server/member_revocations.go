package server

import (
	"bytes"
	"errors"
	"fmt"
	"math/rand/v2"
	"net"
	"slices"
	"sync/atomic"
	"time"

	"github.com/oarlock/oarlock/internal/replica"
	"github.com/oarlock/oarlock/internal/revocation"
	"github.com/oarlock/oarlock/internal/system/chans"
	"github.com/oarlock/oarlock/internal/wire"
	"github.com/oarlock/oarlock/raft"
	"github.com/oarlock/oarlock/server/internal/clients"
)

// revocations is the server's part in the list of revoked names (design/operations.md#revocation).
type revocations struct {
	keeper      *revocation.Keeper     // nil if the transport has no list
	credentials revocation.Credentials // nil without a secret or certificates, and so are the fields below
	exchange    *revocation.Exchange
	wake        chan struct{} // makes the exchange plan again; has capacity 1

	// isJoining keeps a new server empty until it has stored a peer's list. A store with data needs no record of that.
	isJoining atomic.Bool
	senders   chan raft.Message // the senders and groups of the messages that were dropped for that reason
}

// prepare must precede the start of the transport.
func (r *revocations) prepare(o *Options) {
	if t, ok := o.Transport.(accessTransport); ok {
		r.keeper, r.credentials = t.Revocations()
	}
	if r.credentials == nil {
		return
	}
	r.exchange, r.wake, r.senders = revocation.NewExchange(r.keeper), make(chan struct{}, 1), make(chan raft.Message, 1)
	r.keeper.OnChange(func() { chans.Notify(r.wake) })
	r.isJoining.Store(o.Group.ID != 0 && len(o.Group.Founders) == 0)
}

// viewFor returns the list that belongs into a group's backups. Only the default group has one, because every restore needs it.
func (r *revocations) viewFor(group raft.GroupID) *revocation.View {
	if r.keeper == nil || group != raft.DefaultGroup {
		return new(revocation.View)
	}
	return r.keeper.View()
}

// admits reports whether a message may reach its replica. Notices always may, because they bring no data.
func (r *revocations) admits(m *raft.Message) bool {
	if r.exchange == nil || m.Type == raft.MessageNotice {
		return true
	}
	if r.isJoining.Load() {
		select {
		case r.senders <- raft.Message{Group: m.Group, From: m.From, FromStore: m.FromStore}:
		default:
		}
		return false
	}
	if !r.exchange.IsHeard(m.From) && r.exchange.NoteMessage(time.Now(), m) {
		chans.Notify(r.wake)
	}
	return true
}

// checkRevocations returns the check that precedes each request of a connection, or nil if the list does not apply to it.
// The check may wait. The connection of a revoked client is closed anyway, but its requests may have been read by then.
func (s *Server) checkRevocations(conn net.Conn) func() error {
	r := &s.revocations
	if r.credentials == nil || !r.credentials.IsClient(conn) {
		return nil
	}
	var checked *revocation.View
	var refusal error
	return func() error {
		if hold := r.exchange.Hold(); hold != nil {
			select {
			case <-hold:
			case <-s.Done():
				return ErrClosed
			}
		}
		if view := r.keeper.View(); view != checked {
			checked, refusal = view, r.credentials.Check(conn)
		}
		return refusal
	}
}

// startRevocations follows the opening of the first group, which names the peers.
func (s *Server) startRevocations() {
	r := &s.revocations
	if r.exchange == nil {
		return
	}
	s.updateTransportPeers()
	go s.exchangeRevocations()
	if r.isJoining.Load() && s.group(s.options.Group.ID).status().Born {
		r.isJoining.Store(false)
	}
	go func() {
		for r.isJoining.Load() {
			select {
			case m := <-r.senders:
				r.isJoining.Store(!s.inheritRevocations(m.Group, replica.SenderOf(&m)))
			case <-s.Done():
				return
			}
		}
	}()
}

// exchangeSurvey is the id of the surveys that only compare lists. Nobody waits for their responses.
const exchangeSurvey = 1

func (s *Server) exchangeRevocations() {
	r := &s.revocations
	for {
		asks, pause := r.exchange.Plan(time.Now(), s.options.Transport.Status().Peers)
		for _, ask := range asks {
			s.askForRevocations(exchangeSurvey, raft.DefaultGroup, ask)
		}
		select {
		case <-time.After(pause):
		case <-r.wake:
		case <-s.Done():
			return
		}
	}
}

func (s *Server) askForRevocations(survey uint64, group raft.GroupID, ask revocation.Ask) {
	ask.Notice.Damaged = ask.Notice.Damaged || s.revocations.isJoining.Load()
	request := wire.SurveyRequest{Survey: survey, Revocations: true, List: &ask.Notice}
	s.options.Transport.Send(s.appendNotice(nil, group, ask.To, replica.TopicSurvey, &request))
}

// answer completes the response to a survey that asks for revocations.
func (r *revocations) answer(from raft.ServerID, request *wire.RevocationNotice, report *wire.ReplicaReport) error {
	if r.exchange == nil {
		return nil
	}
	if request == nil { // A server of 0.11.0 joins.
		report.Revoked = append(slices.DeleteFunc(r.keeper.View().List.Revoked(), r.credentials.IsOfServer), r.credentials.LinesToCopy()...)
		return nil
	}
	if request.Joins {
		report.Revoked = r.credentials.LinesToCopy()
	}
	response, err := r.exchange.Receive(time.Now(), from, request)
	response.Damaged = response.Damaged || r.isJoining.Load()
	report.List = &response
	chans.Notify(r.wake)
	return err
}

// receive handles the response to a survey that has asked for revocations.
func (r *revocations) receive(report *wire.ReplicaReport) error {
	if report.List == nil {
		r.keeper.Merge(r.credentials.ListOf(report.Revoked), false)
	}
	_, err := r.exchange.Receive(time.Now(), report.Server, report.List)
	chans.Notify(r.wake)
	return err
}

// inheritRevocations makes one attempt, and reports whether it has succeeded. A failed one lasts for surveyTimeout.
func (s *Server) inheritRevocations(group raft.GroupID, from raft.Member) bool {
	r := &s.revocations
	id, responses := rand.Uint64(), make(chan wire.ReplicaReport, 1)
	s.surveys.running.Store(id, responses)
	defer s.surveys.running.Delete(id)
	view := r.keeper.View()
	notice := wire.RevocationNotice{Digest: view.Digest, Damaged: view.Damage != nil, Joins: true}
	s.askForRevocations(id, group, revocation.Ask{To: from, Notice: notice})
	timeout := time.After(surveyTimeout)
	for {
		select {
		case report := <-responses:
			err := errors.Join(r.receive(&report), r.credentials.CopyLines(report.Revoked), r.keeper.Save())
			if report.List != nil && report.List.Damaged { // This server would then pass its own list off as the cluster's.
				err = errors.Join(err, fmt.Errorf("the revoked names of server %d are damaged; see its status", from.ID))
			}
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

// submitRevoke responds once the change is stored.
func (s *Server) submitRevoke(body []byte, c *clients.Call) {
	var request wire.RevokeRequest
	if err := wire.DecodeClientValue(bytes.Clone(body), &request); err != nil {
		c.Complete(nil, err)
		return
	}
	caller := c.Conn()
	s.pool.run(func() {
		result, refusal := s.revoke(request, caller)
		if refusal != nil {
			result = wire.RevokeResult{Refusal: refusal.Error()}
		}
		c.Complete(wire.EncodeClientValue(result))
	})
}

func (s *Server) revoke(request wire.RevokeRequest, caller net.Conn) (result wire.RevokeResult, err error) {
	r, isChange := &s.revocations, len(request.Names) > 0
	switch list := s.list.Load(); {
	case r.credentials == nil && isChange:
		return result, errors.New("the server has neither a secret nor certificates that oarlock manages")
	case r.credentials == nil:
		return wire.RevokeResult{List: s.revocations.viewFor(raft.DefaultGroup).Encoded, Open: true}, nil
	case list != nil && list.Waiting:
		return result, errors.New("the server has no store yet")
	}
	if result, err = r.credentials.Resolve(request, caller); err != nil {
		return result, err
	}
	if request.Lift {
		r.keeper.Lift(result.Names)
	} else {
		err = r.keeper.Revoke(s.now(), result.Names)
	}
	if err == nil && isChange {
		err = r.keeper.Save()
	}
	if err != nil {
		return result, err
	}
	view := r.keeper.View()
	result.List, result.Vanished = view.Encoded, r.keeper.Vanished()
	result.OfServers = slices.DeleteFunc(view.List.Revoked(), func(name string) bool { return !r.credentials.IsOfServer(name) })
	if view.Damage != nil {
		result.Doubts = append(result.Doubts, fmt.Sprintf("the list of server %d is damaged, and may lack names", s.shared.Identity().Server))
	}
	return result, nil
}
