package tcp

import (
	"cmp"
	"errors"
	"fmt"
	"maps"
	"net"
	"slices"
	"strings"
	"syscall"
	"time"

	"github.com/oarlock/oarlock/internal/system/clock"
	"github.com/oarlock/oarlock/internal/system/errno"
	"github.com/oarlock/oarlock/internal/wire"
	"github.com/oarlock/oarlock/raft"
	"github.com/oarlock/oarlock/transport"
)

// Some network faults are partial: packets pass in only one direction, or only small packets pass. Raft then either
// works around the fault or stalls, and no error names the cause. This file diagnoses such faults from the pattern of
// connection failures.

const (
	// problemDelay is how long a peer must be disconnected before a problem is reported.
	problemDelay = 10 * time.Second
	// earlyFailuresMin is the number of consecutive outbound connections that must fail soon after they are dialled, while
	// the control stream stays up, before a problem is reported.
	earlyFailuresMin = 3
	// entriesTimeoutsMin is the number of consecutive timeouts of the inbound entries connection after which a problem is
	// reported. It is lower than earlyFailuresMin, because the peer sends keepalives, so each timeout is strong evidence.
	entriesTimeoutsMin = 2
)

type problemKind uint8

const (
	problemNone              problemKind = iota
	problemDisconnected                  // There is no connection in either direction.
	problemNoOutbound                    // The peer can connect to this server, but not the reverse.
	problemNoInbound                     // This server can connect to the peer, but not the reverse.
	problemLargeOutboundLost             // Only small packets reach the peer.
	problemLargeInboundLost              // Only small packets arrive from the peer.
)

// peerHistory tracks a peer's connectivity over time. Only the goroutine of problemLoop uses it.
type peerHistory struct {
	outboundDownSince time.Time // when the outbound connection was first seen down; zero while it is up
	inboundDownSince  time.Time // when the inbound connection was lost; zero if it is up or never existed
	hadInbound        bool      // hadInbound is true if the peer has ever connected to this server.
	problem           problemKind
	copies            string
	stillListed       bool
}

// peerObservation is the state of a peer's connections at one moment.
type peerObservation struct {
	id         raft.ServerID
	store      raft.StoreID
	address    string
	outboundUp bool  // outboundUp is true if the control stream is connected.
	err        error // err is the reason why the control stream is not connected.
	// bulkErr is the latest error of the entries or chunks stream, if its connections keep failing soon after they are
	// dialled. Otherwise it is nil.
	bulkErr               error
	inboundUp             bool // inboundUp is true if the peer has a control connection to this server.
	inboundEntriesStalled bool // inboundEntriesStalled is true if the peer's entries connections keep timing out.

	copies string // copies is the result of describeCopies.
}

// problemLoop checks the peers for persistent network problems until the transport closes.
func (t *Transport) problemLoop() {
	known := make(map[*peer]*peerHistory)
	refusals := make(map[raft.ServerID]string)
	for now := range clock.Ticks(t.ctx.Done(), t.options.KeepaliveInterval) {
		t.checkPeers(known, now)
		t.reportReleaseRefusals(refusals, now)
	}
}

func (t *Transport) checkPeers(known map[*peer]*peerHistory, now time.Time) {
	for _, w := range known {
		w.stillListed = false
	}
	for _, entries := range *t.peers.Load() {
		for _, e := range entries {
			w := known[e.peer]
			if w == nil {
				w = &peerHistory{}
				known[e.peer] = w
			}
			w.stillListed = true
			v := t.observePeer(e.peer)
			if kind := w.diagnose(&v, now); kind != w.problem || v.copies != w.copies {
				w.problem, w.copies = kind, v.copies
				t.reportProblem(e.peer, &v, kind)
			}
		}
	}
	// Sort the peers, so that the reports have a repeatable order.
	for _, p := range slices.SortedFunc(maps.Keys(known), func(a, b *peer) int { return cmp.Compare(a.id, b.id) }) {
		if w := known[p]; !w.stillListed { // The server has been removed from the peer list.
			delete(known, p)
			if w.problem != problemNone || w.copies != "" {
				t.reportProblem(p, &peerObservation{id: p.id}, problemNone)
			}
		}
	}
}

func (t *Transport) observePeer(p *peer) peerObservation {
	s := p.status()
	v := peerObservation{id: p.id, store: s.Store, address: s.Address, outboundUp: s.Connected}
	long := 2 * t.options.IdleTimeout
	for _, l := range p.streams() {
		l.mu.Lock()
		if l.state == streamUp && time.Since(l.connectedAt) >= long {
			l.earlyFailures = 0
		}
		if l == p.control {
			v.err = l.err
		} else if l.earlyFailures >= earlyFailuresMin && v.bulkErr == nil {
			v.bulkErr = l.lastFailure
		}
		l.mu.Unlock()
	}
	store := p.key().store
	t.mu.Lock()
	defer t.mu.Unlock()
	v.copies = t.describeCopies(peerKey{p.id, s.Store})
	for w, inbound := range t.inboundPeers {
		if w.id != p.id || !store.IsZero() && w.store != store {
			continue
		}
		if inbound.entriesConns > 0 && time.Since(inbound.entriesSince) >= long {
			inbound.entriesTimeouts = 0
		}
		v.inboundUp = v.inboundUp || inbound.controlConns > 0
		v.inboundEntriesStalled = v.inboundEntriesStalled || inbound.entriesTimeouts >= entriesTimeoutsMin
	}
	return v
}

// diagnose updates the history with an observation, and returns the peer's current problem.
func (w *peerHistory) diagnose(v *peerObservation, now time.Time) problemKind {
	mark := func(since *time.Time, is bool) bool {
		if !is {
			*since = time.Time{}
		} else if since.IsZero() {
			*since = now
		}
		return is && now.Sub(*since) >= problemDelay
	}
	w.hadInbound = w.hadInbound || v.inboundUp
	cut, alone := mark(&w.outboundDownSince, !v.outboundUp), mark(&w.inboundDownSince, w.hadInbound && !v.inboundUp)
	var refused *wire.Refused
	switch {
	case cut && (errno.Is(v.err, syscall.ECONNREFUSED) || errors.As(v.err, &refused)):
		// Report no problem, because the network works: the server is either not running, or has refused the handshake and
		// given a reason.
		return problemNone
	case cut && v.inboundUp:
		return problemNoOutbound
	case cut:
		return problemDisconnected
	case !v.outboundUp:
		return w.problem // The stream may be about to reconnect, so keep the previous diagnosis.
	case v.bulkErr != nil:
		return problemLargeOutboundLost
	case v.inboundEntriesStalled:
		return problemLargeInboundLost
	case alone:
		return problemNoInbound
	}
	return problemNone
}

// describeProblem returns an error that gives the symptom and says what to check, or nil for problemNone.
func (v *peerObservation) describeProblem(kind problemKind) error {
	host, _, err := net.SplitHostPort(v.address)
	if err != nil {
		host = v.address
	}
	mtu := fmt.Sprintf("check that large packets pass between the two machines, in both directions (`ping -M do -s 1472 %s`)", host)
	switch kind {
	case problemDisconnected:
		return fmt.Errorf("no connection with server %d at %s: %s: check that the server is running, and check the network "+
			"between the two servers", v.id, v.address, errorOnOneLine(v.err))
	case problemNoOutbound:
		return fmt.Errorf("server %d reaches this server, but this server does not reach it at %s: %s: "+
			"check firewalls and routes in this direction, and the address of server %d", v.id, v.address, errorOnOneLine(v.err), v.id)
	case problemNoInbound:
		return fmt.Errorf("this server reaches server %d, but server %d does not reach this server: "+
			"check firewalls and routes in that direction, and the address of this server", v.id, v.id)
	case problemLargeOutboundLost:
		return fmt.Errorf("heartbeats to server %d arrive, but connections that carry entries or snapshots break: %s: %s", v.id, errorOnOneLine(v.bulkErr), mtu)
	case problemLargeInboundLost:
		return fmt.Errorf("heartbeats from server %d arrive, but its entries do not: %s", v.id, mtu)
	}
	return nil
}

func errorOnOneLine(err error) string {
	if err == nil {
		return "it does not answer"
	}
	return strings.ReplaceAll(err.Error(), "\n", "; ")
}

// reportProblem reports that a problem has started, changed or ended.
func (t *Transport) reportProblem(p *peer, v *peerObservation, kind problemKind) {
	problem := v.describeProblem(kind)
	if v.copies != "" && problem != nil {
		problem = fmt.Errorf("%s; %w", v.copies, problem)
	} else if v.copies != "" {
		problem = errors.New(v.copies)
	}
	t.mu.Lock()
	if problem == nil {
		delete(t.problems, p)
	} else {
		t.problems[p] = problem
	}
	t.mu.Unlock()
	if problem == nil {
		t.log.Info("network problem with peer resolved", "peer", v.id)
	}
	if h, ok := t.handler.(transport.ProblemHandler); ok {
		defer t.recoverHandlerPanic("PeerTrouble", v.id, nil)
		h.PeerTrouble(v.id, v.store, problem)
	} else if problem != nil {
		t.log.Warn("network problem with peer", "peer", v.id, "error", problem)
	}
}

// recordFailure updates earlyFailures after a connection or dial attempt has ended. began is its start time, and lasted is how
// long it was usable. A failure counts only if lasted is less than twice IdleTimeout and the control stream stayed up throughout:
// the peer was then running, so the likely cause is this stream's kind of traffic. Any other failure resets the count.
func (l *stream) recordFailure(began time.Time, lasted time.Duration, why error) {
	c := l.peer.control
	c.mu.Lock()
	steady := l != c && c.state == streamUp && !c.connectedAt.After(began)
	c.mu.Unlock()
	l.mu.Lock()
	defer l.mu.Unlock()
	if !steady || lasted >= 2*l.peer.transport.options.IdleTimeout {
		l.earlyFailures = 0
		return
	}
	l.earlyFailures++
	l.lastFailure = why
}
