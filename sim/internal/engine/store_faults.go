package engine

import (
	"time"

	"github.com/oarlock/oarlock/persistentlog"
	"github.com/oarlock/oarlock/raft"
)

// Store faults fall into two classes.
//
// The server detects the first class: the group does not recognize a wiped store, bit rot breaks a checksum, and a log
// that has lost its end contradicts its sync marker. The server stops taking part and the others continue, so a run may
// inject such faults as long as a majority stays intact.
//
// The server cannot detect the second class: an older copy of the store, or a disk that faked its syncs. The server
// then votes and acknowledges as if the lost writes had never happened. An intact majority does not protect against
// that, so canLoseWritesSafely limits when these faults take effect.

// injectStoreFault destroys part of the data that a store has reported as durable. It reports whether the fault
// applied.
func (h *host) injectStoreFault(f *Fault) bool {
	w, disk := h.world, h.store.disk
	running := h.up && !h.restartPending
	switch f.Kind {
	case FaultWipe:
		if h.hasLastInitialStore() {
			return false
		}
		h.crash(f.For)
		h.format()
		return true
	case FaultRotLog, FaultRotSyncMarker, FaultRotIdentity:
		return running && h.corruptLog(f)
	case FaultRotSnapshot:
		return h.corruptSnapshots(f)
	case FaultLostState:
		return h.loseState(f)
	case FaultRollback:
		if running {
			since, copied := h.durableImages(), h.store.crash()
			w.after(f.For, func() { h.rollBackStore(since, copied) })
		}
	case FaultTail:
		if running = running && h.store.memoryLog == nil; running {
			old, since, acknowledged := h.store.segmentsNode().clone(), h.requestedLogEnds(), h.durableLogEnds()
			w.after(f.For, func() { h.rollBackSegments(old, since, acknowledged) })
		}
	case FaultFakeSync:
		if running = running && h.expectedDiskError == nil; running {
			disk.fakesSyncs, h.logsBeforeFault = true, h.durableImages()
			disk.mustKeepWrites = func() bool { return !h.canLoseWritesSafely(h.logsBeforeFault) }
			w.after(f.For, func() { h.cutPowerAfterFakeSyncs(disk) })
		}
	case FaultLostWrite, FaultStrayWrite:
		if running {
			disk.strayCountdown, disk.misdirects, disk.crossesFiles, disk.rand, h.logsBeforeFault = f.N, f.Kind == FaultStrayWrite, f.X < 0.5, w.diskRand, h.durableImages()
			h.damageExpected = true
		}
	}
	if !running {
		return false
	}
	// The snapshots may end up older than the log, so they count as damaged too.
	h.losesWrites, h.snapshotCorrupted = true, true
	return true
}

// corruptLog flips a bit in the log, its identity file or its sync marker. The server reads the damaged data at its
// next start at the latest.
func (h *host) corruptLog(f *Fault) bool {
	name := ""
	switch {
	case f.Kind == FaultRotLog:
		if !h.store.corruptLog() {
			return false
		}
		h.logCorrupted = true
	case h.store.memoryLog != nil:
		return false
	default:
		name = logDir + "/identity"
		if f.Kind == FaultRotSyncMarker {
			name = logDir + "/witness"
		}
		h.store.disk.flipBit(name, h.world.diskRand)
	}
	h.damageExpected = true
	if name != "" || chance(h.world.diskRand, 0.6) {
		h.crash(f.For)
	}
	return true
}

func (h *host) corruptSnapshots(f *Fault) bool {
	w := h.world
	if !w.hasSettledMemberships() {
		return false
	}
	names := h.store.filesIn(snapshotsDir)
	if len(names) == 0 {
		return false
	}
	// An even N damages one snapshot. An odd N damages all, so that the server has none to fall back to.
	if f.N%2 == 0 {
		w.diskRand.Shuffle(len(names), func(i, k int) { names[i], names[k] = names[k], names[i] })
		names = names[:1]
	}
	for _, name := range names {
		h.store.disk.flipBit(name, w.diskRand)
	}
	h.snapshotCorrupted = true
	if h.up && chance(w.diskRand, 0.7) {
		h.crash(f.For)
	}
	return true
}

// mayHaveLostEntries reports whether a fault may have removed durable entries from this server's log.
func (h *host) mayHaveLostEntries() bool {
	return h.losesWrites || h.damageExpected || h.formatCount > 1
}

// logEnd is the next index and the current term of a log.
type logEnd struct {
	next raft.Index
	term raft.Term
}

// requestedLogEnds returns the end of each group's log, including saves that may not be written yet.
func (h *host) requestedLogEnds() (list []logEnd) {
	for _, o := range h.world.oracle.groups {
		m := &o.logs[h.number-1].requested
		list = append(list, logEnd{m.next(), m.hard.Term})
	}
	return list
}

// durableLogEnds returns the end of each group's log, counting only completed saves.
func (h *host) durableLogEnds() (list []logEnd) {
	for _, o := range h.world.oracle.groups {
		m := &o.logs[h.number-1].durable
		list = append(list, logEnd{m.next(), m.hard.Term})
	}
	return list
}

// durableImages returns a copy of the durable contents of each group's log.
func (h *host) durableImages() []logImage {
	list := make([]logImage, len(h.world.oracle.groups))
	for g, o := range h.world.oracle.groups {
		list[g] = o.logs[h.number-1].durable.clone()
	}
	return list
}

// canLoseWritesSafely reports whether this server can silently lose all writes that it made after the images in since,
// without making Raft unsafe. Two conditions must hold. Every lost entry is on so many other disks that each majority
// includes one of them. So many other servers have voted in or moved past every lost term that neither an older leader
// nor a second candidate can win a majority with this server's help.
//
// A run must not inject more than that. If one of three servers silently loses an entry, the next majority may have no
// copy of an acknowledged command, and no correct implementation could prevent the loss.
func (h *host) canLoseWritesSafely(since []logImage) bool {
	for g, o := range h.world.oracle.groups {
		if !o.canLoseWritesSafely(h, &since[g]) {
			return false
		}
	}
	return true
}

func (o *groupOracle) canLoseWritesSafely(h *host, since *logImage) bool {
	live := o.liveMemberships()
	if len(live) > 1 || len(o.requestedMemberships()) > 0 || live[0].Changing() || !h.isAmong(live[0].Voters) {
		return false // Unsafe: the lost acknowledgements may count once the server is a voter.
	}
	list := append(live, since.latestMembership().Membership)
	for _, m := range o.logs {
		// Include each server's latest saved membership, because a lagging server uses it to count votes.
		list = append(list, m.durable.latestMembership().Membership)
	}
	for _, m := range list {
		if h.isAmong(m.Voters) && (m.Changing() || !o.canLoseWritesAmong(m.Voters, h, since)) {
			return false
		}
	}
	return true
}

// canLoseWritesAmong checks the conditions of canLoseWritesSafely for one set of voters.
func (o *groupOracle) canLoseWritesAmong(voters []raft.Member, h *host, since *logImage) bool {
	all := len(voters)
	majority := all/2 + 1
	m := &o.logs[h.number-1].durable
	last := m.next() - 1
	_, chain, _ := m.entryAt(last)
	holders, open := 0, 0
	for _, v := range voters {
		voter := o.world.hostOf(v)
		if voter == h || voter == nil {
			continue
		}
		other := o.logs[voter.number-1]
		if other.needsReload { // This voter has lost writes too, and the extent is unknown until it restarts.
			open++
			continue
		}
		if voter.hasIntactStore() && !voter.logCorrupted && other.durable.holds(last, chain) {
			holders++
		}
		if hard := &other.durable.hard; hard.Term < m.hard.Term || hard.Term == m.hard.Term && hard.Vote == 0 {
			open++
		}
	}
	if _, was, ok := since.entryAt(last); (!ok || was != chain) && holders < all-majority+1 {
		return false
	}
	return since.hard == m.hard || open+1 < majority
}

// dataLossRetryDelay is the time between attempts to inject a data loss that is not yet safe.
const dataLossRetryDelay = 15 * time.Millisecond

// rollBackStore replaces the store with an older copy, as soon as the loss of the newer writes is safe.
func (h *host) rollBackStore(since []logImage, copied *store) {
	switch {
	case h.world.faultsEnded || h.damage != nil:
	case h.canLoseWritesSafely(since):
		h.world.traceBoth("the store of server %v is replaced by an older copy", h)
		h.crash(randomDuration(h.world.jobRand, time.Second))
		h.store = copied
		h.invalidateLogModels()
		h.world.countSituation(sawRolledBack)
	default:
		h.world.after(dataLossRetryDelay, func() { h.rollBackStore(since, copied) })
	}
}

// cutPowerAfterFakeSyncs cuts the power of a disk that has faked syncs, as soon as the loss of its writes is safe.
func (h *host) cutPowerAfterFakeSyncs(disk *disk) {
	switch {
	case h.world.faultsEnded || h.damage != nil || h.store.disk != disk || !h.up:
	case h.canLoseWritesSafely(h.logsBeforeFault):
		disk.fakesSyncs = false
		h.crash(randomDuration(h.world.jobRand, time.Second))
	default:
		h.world.after(dataLossRetryDelay, func() { h.cutPowerAfterFakeSyncs(disk) })
	}
}

// rollBackSegments replaces the log's segments with an older copy and keeps the current sync marker, so the server can
// detect the loss.
func (h *host) rollBackSegments(old *inode, since, acknowledged []logEnd) {
	if h.world.faultsEnded || h.damage != nil || !h.up {
		return // Skip the fault: a power cut may have cost the sync marker its last second of updates.
	}
	before := h.store.disk
	// Require the server to detect the rollback only if the log has certainly advanced since the copy. The sync marker records only
	// completed saves. The copy may contain one more save, which may truncate the log, and a crash may leave part of another.
	h.segmentsRolledBack = false
	for g, now := range h.durableLogEnds() {
		was := since[g]
		h.segmentsRolledBack = h.segmentsRolledBack || now != acknowledged[g] && (now.term > was.term || now.term == was.term && now.next > was.next)
	}
	h.crash(randomDuration(h.world.jobRand, time.Second))
	h.world.traceBoth("the segments of server %v are replaced by older copies", h)
	h.store.disk.replace(logDir, segmentsDir, old)
	h.store.keepSyncMarker(before)
	h.invalidateLogModels()
}

// keepSyncMarker makes the sync marker survive a power cut with its unsynced updates. Otherwise the power cut could
// remove up to a second of updates, and the marker would not reveal damage to the saves of that second.
func (s *store) keepSyncMarker(before *disk) {
	if n, err := before.find(logDir + "/witness"); err == nil && s.memoryLog == nil {
		s.disk.replace(logDir, "witness", n.clone())
	}
}

// handlePowerLoss updates the oracle after a power cut, which may have removed writes that were reported as durable.
func (h *host) handlePowerLoss(before *disk) {
	since := h.logsBeforeFault
	h.logsBeforeFault = nil
	if h.logCorrupted {
		h.store.keepSyncMarker(before)
		h.invalidateLogModels() // Without the sync marker, bit rot in the last save looks like an unfinished save.
	}
	// A misdirected write hit a segment, so data from before the fault may be lost too.
	if since != nil && before.hitSegment {
		for g := range since {
			since[g] = newImage()
		}
	}
	switch {
	case since == nil:
	case h.store.disk.lostFakedSyncs:
		h.world.countSituation(sawFakeSyncLoss)
		h.invalidateLogModels()
	case before.strayWrites > 0 && h.canLoseWritesSafely(since):
		h.world.countSituation(sawLostWrite)
		if before.hitOtherFile {
			h.world.countSituation(sawWriteToWrongFile)
		}
		h.invalidateLogModels()
	case before.strayWrites > 0:
		h.world.traceBoth("server %v is not started again, because it may have lost entries that the majority needs", h)
		h.damage = errBitRot
	}
}

// invalidateLogModels marks the oracle's models of this server's logs as outdated. They are reloaded from the store when
// the server next starts.
func (h *host) invalidateLogModels() {
	h.damageExpected = true
	for _, o := range h.world.oracle.groups {
		m := o.logs[h.number-1]
		former := m.durable
		m.beforeLoss, m.needsReload = &former, true
	}
}

// reloadLogModel replaces the oracle's model of h's log with the store's current contents. Every entry in the store must
// be one that a server really wrote earlier.
func (o *groupOracle) reloadLogModel(h *host) error {
	m := o.logs[h.number-1]
	found, err := o.readLogImage(h.store.log())
	if err != nil {
		return err
	}
	for i := found.base + 1; i < found.next(); i++ {
		term, chain, _ := found.entryAt(i)
		if was, ok := o.entries[entryID{i, term}]; !ok || was.chain != chain {
			o.world.fail(checkDurable, "server %v group %d: index %d, term %d in the store differs from what was written", h, o.group, i, term)
		}
	}
	for b := range o.votes {
		if b.store == h.identity.Store && b.term >= found.hard.Term {
			delete(o.votes, b)
		}
	}
	if h.segmentsRolledBack && !found.hard.Lost {
		o.world.fail(checkSyncMarker, "server %v group %d did not detect at startup that its log ends before the last save recorded in its witness file", h, o.group)
	}
	if found.hard.Lost && !m.durable.hard.Lost {
		o.world.countSituation(sawLostLogTail)
		o.world.traceBoth("server %v group %d starts with a log whose last entries are missing", h, o.group)
	}
	m.durable, m.requested, m.pending, m.needsReload = found, found.clone(), nil, false
	return nil
}

// readLogImage reads a group's log into a logImage.
func (o *groupOracle) readLogImage(log persistentlog.PersistentLog) (logImage, error) {
	st, err := log.Load(o.group)
	m := newImage()
	m.hard, m.bootstrapped, m.snapshot, m.commit = st.Hard, !st.Birth.IsZero(), st.Snapshot, st.Commit
	m.base, m.first, m.chains[0] = max(st.First, 1)-1, st.First, st.Chain
	if m.base == st.Snapshot.Index {
		m.terms[0] = st.Snapshot.Term
	}
	switch {
	case !st.Snapshot.IsZero():
		m.memberships = []raft.MembershipAt{{Index: st.Snapshot.MembershipIndex, Membership: st.Snapshot.Membership}}
	case m.bootstrapped:
		m.memberships = []raft.MembershipAt{{Membership: st.Birth.Membership}}
	}
	for at := st.First; err == nil && at < st.Next; at = m.next() {
		var blocks []raft.Block
		blocks, err = log.Blocks(o.group, at, st.Next, 1<<20)
		if err == nil && at == st.First {
			m.chains[0] = blocks[0].Chain()
		}
		for i := range blocks {
			if blocks[i].First() > m.latestMembership().Index {
				m.applyMembership(o, &blocks[i])
			}
			for _, chain := range o.chainsOf(&blocks[i]) {
				m.terms, m.chains = append(m.terms, blocks[i].Term()), append(m.chains, chain)
			}
		}
	}
	return m, err
}

// handleDamagedStore records that a server has stopped because its store is damaged, and starts a repair if the plan
// allows one.
func (h *host) handleDamagedStore(why error) {
	w := h.world
	w.countSituation(sawStoreDamaged)
	w.traceBoth("server %v has a damaged store: %s", h, firstLine(why))
	h.damage = why
	h.startRepair()
}
