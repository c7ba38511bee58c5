package tcp

import (
	"errors"
	"maps"
	"slices"
	"time"

	"github.com/oarlock/oarlock/internal/wire"
	"github.com/oarlock/oarlock/raft"
)

// Two servers whose releases are too far apart do not connect (design/upgrades.md#mixed-clusters). This file turns their
// failing handshakes into one lasting problem.

// releaseHandler is implemented by the handler of a server.
type releaseHandler interface {
	// ReleaseRefused is called when the connections with a peer begin to be refused for a release, and with nil when that ends.
	ReleaseRefused(peer raft.ServerID, problem error)
}

// releaseRefusal is the latest refusal between this server and a peer.
type releaseRefusal struct {
	err *wire.Refused
	at  time.Time
}

// noteReleaseRefusal records the error of a handshake, if a release is its reason. It locks mu.
func (t *Transport) noteReleaseRefusal(peer raft.ServerID, err error) {
	if refused, ok := errors.AsType[*wire.Refused](err); ok && refused.Code == wire.RefusedRelease {
		t.mu.Lock()
		defer t.mu.Unlock()
		t.releaseRefusals[peer] = releaseRefusal{refused, time.Now()}
	}
}

// reportReleaseRefusals tells the handler which refusals have begun or ended. reported holds the text that the handler has
// for each peer.
func (t *Transport) reportReleaseRefusals(reported map[raft.ServerID]string, now time.Time) {
	t.mu.Lock()
	// A peer that is still running would have had another handshake by now.
	maps.DeleteFunc(t.releaseRefusals, func(_ raft.ServerID, r releaseRefusal) bool {
		return now.Sub(r.at) > t.options.BackoffMax+t.options.HandshakeTimeout
	})
	current := maps.Clone(t.releaseRefusals)
	t.mu.Unlock()
	for _, id := range slices.Sorted(maps.Keys(reported)) {
		if _, lasts := current[id]; !lasts {
			delete(reported, id)
			t.callReleaseRefused(id, nil)
		}
	}
	for _, id := range slices.Sorted(maps.Keys(current)) {
		if reason := current[id].err.Reason; reason != reported[id] {
			reported[id] = reason
			t.callReleaseRefused(id, errors.New(reason))
		}
	}
}

func (t *Transport) callReleaseRefused(peer raft.ServerID, problem error) {
	if h, ok := t.handler.(releaseHandler); ok {
		defer t.recoverHandlerPanic("ReleaseRefused", peer, nil)
		h.ReleaseRefused(peer, problem)
	}
}
