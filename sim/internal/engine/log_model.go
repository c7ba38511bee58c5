package engine

import (
	"slices"

	"github.com/oarlock/oarlock/persistentlog"
	"github.com/oarlock/oarlock/raft"
)

// logImage describes the contents of one replica's log by terms and chain hashes. Two images with the same hash at an
// index have the same entries up to that index. Use clone to copy an image.
type logImage struct {
	hard         raft.HardState
	bootstrapped bool
	base         raft.Index // the image holds the entries from base+1 on; of entry base it has only the hash
	first        raft.Index // the first index of the real log, which may have been compacted beyond base
	terms        []raft.Term
	chains       []uint64 // terms[0] and chains[0] belong to index base
	snapshot     raft.SnapshotMeta
	commit       raft.Index
	memberships  []raft.MembershipAt // the membership at the start of the log, followed by those in the log
}

func newImage() logImage {
	return logImage{first: 1, terms: []raft.Term{0}, chains: []uint64{0}}
}

func (m *logImage) next() raft.Index { return m.base + raft.Index(len(m.chains)) }

// entryAt returns the term of entry i and the chain hash up to that entry.
func (m *logImage) entryAt(i raft.Index) (term raft.Term, chain uint64, ok bool) {
	if i < m.base || i >= m.next() {
		return 0, 0, false
	}
	return m.terms[i-m.base], m.chains[i-m.base], true
}

// holds reports whether the image has entry i with the given chain hash, or a snapshot that covers the entry.
func (m *logImage) holds(i raft.Index, chain uint64) bool {
	_, got, ok := m.entryAt(i)
	return ok && got == chain || m.snapshot.Index >= i
}

func (m *logImage) clone() logImage {
	c := *m
	c.terms = append([]raft.Term(nil), m.terms...)
	c.chains = append([]uint64(nil), m.chains...)
	c.memberships = slices.Clone(m.memberships)
	return c
}

// apply applies an update to the image in the same way as a real log.
func (m *logImage) apply(o *groupOracle, u *persistentlog.Update) {
	if u.Hard != nil {
		m.hard = *u.Hard
	}
	if u.Birth != nil {
		m.bootstrapped = true
		if len(m.memberships) == 0 || m.latestMembership().Index == 0 {
			m.memberships = []raft.MembershipAt{{Membership: u.Birth.Membership}}
		}
	}
	if u.Snapshot != nil {
		m.snapshot = *u.Snapshot
		if u.Installed {
			m.base, m.first = u.Snapshot.Index, u.Snapshot.Index+1
			m.terms, m.chains = []raft.Term{u.Snapshot.Term}, []uint64{u.Snapshot.Chain}
			m.commit = min(m.commit, u.Snapshot.Index)
			m.memberships = []raft.MembershipAt{{Index: u.Snapshot.MembershipIndex, Membership: u.Snapshot.Membership}}
		}
	}
	m.commit = max(m.commit, u.Commit)
	for i := range u.Blocks {
		b := &u.Blocks[i]
		if keep := b.First() - m.base; b.First() > m.base && int(keep) < len(m.chains) {
			m.terms, m.chains = m.terms[:keep], m.chains[:keep]
		}
		m.applyMembership(o, b)
		for _, chain := range o.chainsOf(b) {
			m.terms = append(m.terms, b.Term())
			m.chains = append(m.chains, chain)
		}
	}
}

// logModel is the oracle's model of one replica's log. It persists across crashes.
type logModel struct {
	requested  logImage // the log with all requested saves
	durable    logImage // the log with all completed saves
	beforeLoss *logImage
	pending    []persistentlog.Update // updates that are written but not known to be durable
	// needsReload means that the store has lost an unknown amount of data. The next start reloads the model.
	needsReload bool
	store       raft.StoreID
}

// chainsOf returns the chain hash at each entry of a block. Servers share the bytes of a block, so the result is cached
// by their address.
func (o *groupOracle) chainsOf(b *raft.Block) []uint64 {
	key := &b.Bytes()[0]
	if chains, ok := o.chainCache[key]; ok {
		return chains
	}
	chains := make([]uint64, 0, b.Meta().Count)
	chain := b.Chain()
	for body := range b.Entries() {
		chain = raft.ChainNext(chain, b.Term(), b.Kind(), b.Time(), body)
		chains = append(chains, chain)
	}
	o.chainCache[key] = chains
	return chains
}
