package node

import "context"

// DamageCheckInterval is exported for tests.
const DamageCheckInterval = damageCheckInterval

// Scrubbed reports whether the node's current server has read its whole log without finding damage.
func (n *Node) Scrubbed() bool {
	s := n.current.Load().opened.scrubber
	return s != nil && s.cleanPasses.Load() > 0
}

// CanBeSpared reports whether the node would stop its server for a repair now.
func (n *Node) CanBeSpared() bool {
	s := n.current.Load().opened
	return s.canBeSpared(context.Background(), s.Status().Groups)
}

// InjectDamage acts as if the scrubber had found damage or, with nil, had found it gone.
func (n *Node) InjectDamage(damage error) { n.current.Load().opened.reportScrubDamage(damage) }

// RefuseHopelessRepair makes the check with which a damaged server begins its start.
func (n *Node) RefuseHopelessRepair(ctx context.Context) error {
	return n.spec.refuseHopelessRepair(ctx)
}

// HasCaughtUp reports whether a leader has confirmed that the node's state was current.
func (n *Node) HasCaughtUp() bool { return n.current.Load().hasCaughtUp() }

// ReportBackupsAgain repeats the last step of a start, as if it had been delayed, and returns the reports.
func (n *Node) ReportBackupsAgain() []string {
	s := n.current.Load().opened
	s.reportBackups()
	return s.unusedBackups()
}
