package raft

// Quarantine tells the Node whether its state machine is known to differ from the majority's. A quarantined server votes,
// acknowledges entries and campaigns, because it may be the only one with the complete log. However, it reports that it
// has executed nothing, so it campaigns later than the others and is not preferred as a successor. If it becomes leader,
// it transfers leadership as soon as another voter can serve. It offers no snapshot.
func (n *Node) Quarantine(quarantined bool) { n.election.quarantined = quarantined }
