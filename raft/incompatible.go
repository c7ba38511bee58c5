package raft

import "time"

// Bootstrap returns the group's bootstrap record, which may be incomplete or zero. Do not modify it.
func (n *Node) Bootstrap() Birth { return n.bootstrap.record }

// Incompatible reports that the caller discards a peer's messages, for example because the peer runs another
// application. If this leader is waiting for that peer to catch up as a new voter, it aborts the change with the given
// reason instead of waiting for JoinTimeout.
func (n *Node) Incompatible(now time.Duration, id ServerID, store StoreID, reason string) {
	if !n.beginInput(now) {
		return
	}
	if n.role != RoleLeader {
		return
	}
	if p := n.leadership.progressOf(id, store); p != nil {
		p.incompatible = reason
	}
}
