package sim

import (
	"slices"
	"time"

	"github.com/oarlock/oarlock/persistentlog"
	"github.com/oarlock/oarlock/raft"
)

// What happens to a store falls in two classes. Damage that the store itself finds (a wiped store is a stranger, rot breaks a
// checksum, a log whose end is gone is behind its witness) silences its server, and a majority of the others goes on: of that a run may
// have as much as leaves a majority. A store that has forgotten and does not know it (an older copy, a disk that lied) votes and
// acknowledges as if it had never promised more, and no majority protects from that: see canLoseWritesSafely.

// injectStoreFault destroys part of what a store has promised to keep.
func (h *host) injectStoreFault(f *Fault) bool {
	w, disk := h.w, h.store.disk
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
	h.losesWrites, h.snapshotCorrupted = true, true // and its snapshots may be older than its log
	return true
}

// corruptLog flips a bit of what is needed at the next start at the latest.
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
		h.store.disk.flipBit(name, h.w.diskRand)
	}
	h.damageExpected = true
	if name != "" || chance(h.w.diskRand, 0.6) {
		h.crash(f.For)
	}
	return true
}

func (h *host) corruptSnapshots(f *Fault) bool {
	w := h.w
	if slices.ContainsFunc(w.oracle.groups, func(o *groupOracle) bool { return len(o.liveMemberships()) > 1 || o.liveMemberships()[0].Changing() }) {
		return false
	}
	names := h.store.filesIn(snapshotsDir)
	if len(names) == 0 {
		return false
	}
	if f.N%2 == 0 { // all of them otherwise, so that none is left to fall back to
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

// mayHaveLostEntries reports whether a fault has taken from this server's log, or may have, what it had promised.
func (h *host) mayHaveLostEntries() bool {
	return h.losesWrites || h.damageExpected || h.formatCount > 1
}

// logEnd is how far a log goes.
type logEnd struct {
	next raft.Index
	term raft.Term
}

// requestedLogEnds is how far each group's log may go at most in its store: some of it may not be written yet.
func (h *host) requestedLogEnds() (list []logEnd) {
	for _, o := range h.w.oracle.groups {
		m := &o.logs[h.number-1].requested
		list = append(list, logEnd{m.next(), m.hard.Term})
	}
	return list
}

// durableLogEnds is how far each group's log has been said to go.
func (h *host) durableLogEnds() (list []logEnd) {
	for _, o := range h.w.oracle.groups {
		m := &o.logs[h.number-1].durable
		list = append(list, logEnd{m.next(), m.hard.Term})
	}
	return list
}

// durableImages are what each group's log promises to hold.
func (h *host) durableImages() []logImage {
	list := make([]logImage, len(h.w.oracle.groups))
	for g, o := range h.w.oracle.groups {
		list[g] = o.logs[h.number-1].durable.clone()
	}
	return list
}

// canLoseWritesSafely reports whether this server may lose everything that it has promised since its logs were as given, without
// knowing it, so that nothing is lost by it that any majority decides: every entry that it would forget is on so many other
// disks that each majority has one of them, and every term that it would forget is past for so many others that neither an
// older leader nor a second candidate can win it over. No run may ask for more: with one of three servers that
// silently forgets, an acknowledged command can be on no other disk that votes.
func (h *host) canLoseWritesSafely(since []logImage) bool {
	for g, o := range h.w.oracle.groups {
		if !o.canLoseWritesSafely(h, &since[g]) {
			return false
		}
	}
	return true
}

func (o *groupOracle) canLoseWritesSafely(h *host, since *logImage) bool {
	live := o.liveMemberships()
	if len(live) > 1 || len(o.requestedMemberships()) > 0 || live[0].Changing() || !h.isAmong(live[0].Voters) {
		return false // who is to vote may be counted by what it has acknowledged before
	}
	list := append(live, since.latestMembership().Membership)
	for _, m := range o.logs {
		list = append(list, m.durable.latestMembership().Membership) // whoever lags behind counts by what it knows
	}
	for _, m := range list {
		if h.isAmong(m.Voters) && (m.Changing() || !o.canLoseWritesAmong(m.Voters, h, since)) {
			return false
		}
	}
	return true
}

// canLoseWritesAmong is canLoseWritesSafely for a server that goes by these voters.
func (o *groupOracle) canLoseWritesAmong(voters []raft.Member, h *host, since *logImage) bool {
	all := len(voters)
	majority := all/2 + 1
	m := &o.logs[h.number-1].durable
	last := m.next() - 1
	_, chain, _ := m.entryAt(last)
	holders, open := 0, 0
	for _, v := range voters {
		voter := o.w.hostOf(v)
		if voter == h || voter == nil {
			continue
		}
		other := o.logs[voter.number-1]
		if other.needsReload { // what it has forgotten is not known before it starts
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

// dataLossRetryDelay is how often a server is looked at again that may not forget yet.
const dataLossRetryDelay = 15 * time.Millisecond

// rollBackStore puts an older copy of a store back, at the first moment at which that may be.
func (h *host) rollBackStore(since []logImage, copied *store) {
	switch {
	case h.w.faultsEnded || h.damage != nil:
	case h.canLoseWritesSafely(since):
		h.w.traceBoth("the store of server %v is replaced by an older copy", h)
		h.crash(randomDuration(h.w.jobRand, time.Second))
		h.store = copied
		h.invalidateLogModels()
		h.w.countSituation(sawRolledBack)
	default:
		h.w.after(dataLossRetryDelay, func() { h.rollBackStore(since, copied) })
	}
}

// cutPowerAfterFakeSyncs cuts the power of a disk that has lied, at the first moment at which that may be.
func (h *host) cutPowerAfterFakeSyncs(disk *disk) {
	switch {
	case h.w.faultsEnded || h.damage != nil || h.store.disk != disk || !h.up:
	case h.canLoseWritesSafely(h.logsBeforeFault):
		disk.fakesSyncs = false
		h.crash(randomDuration(h.w.jobRand, time.Second))
	default:
		h.w.after(dataLossRetryDelay, func() { h.cutPowerAfterFakeSyncs(disk) })
	}
}

// rollBackSegments puts an older copy of the log's segments beside the witness as it is, which knows better.
func (h *host) rollBackSegments(old *inode, since, acknowledged []logEnd) {
	if h.w.faultsEnded || h.damage != nil || !h.up {
		return // a power cut has come first, and may have taken the last second of the witness
	}
	before := h.store.disk
	// A witness knows of saves that were acknowledged. The copy may have one more, which cuts the log, and a crash leave part of another.
	h.segmentsRolledBack = false
	for g, now := range h.durableLogEnds() {
		was := since[g]
		h.segmentsRolledBack = h.segmentsRolledBack || now != acknowledged[g] && (now.term > was.term || now.term == was.term && now.next > was.next)
	}
	h.crash(randomDuration(h.w.jobRand, time.Second))
	h.w.traceBoth("the segments of server %v are replaced by older copies", h)
	h.store.disk.replace(logDir, segmentsDir, old)
	h.store.keepSyncMarker(before)
	h.invalidateLogModels()
}

// keepSyncMarker has a witness survive a power cut as it was, with what it was not synced with. A power cut takes up to a second
// from it, and what else befalls a log in that second it does not tell.
func (s *store) keepSyncMarker(before *disk) {
	if n, err := before.find(logDir + "/witness"); err == nil && s.memoryLog == nil {
		s.disk.replace(logDir, "witness", n.clone())
	}
}

// handlePowerLoss looks at a store whose power has gone: what it had promised may not be there any more.
func (h *host) handlePowerLoss(before *disk) {
	since := h.logsBeforeFault
	h.logsBeforeFault = nil
	if h.logCorrupted {
		h.store.keepSyncMarker(before)
		h.invalidateLogModels() // rot in its last save looks like one that was never finished, but for the witness
	}
	if since != nil && before.hitSegment { // what was older than the fault may have gone, too
		for g := range since {
			since[g] = newImage()
		}
	}
	switch {
	case since == nil:
	case h.store.disk.lostFakedSyncs:
		h.w.countSituation(sawFakeSyncLoss)
		h.invalidateLogModels()
	case before.strayWrites > 0 && h.canLoseWritesSafely(since):
		if h.w.countSituation(sawLostWrite); before.hitOtherFile {
			h.w.countSituation(sawWriteToWrongFile)
		}
		h.invalidateLogModels()
	case before.strayWrites > 0:
		h.w.traceBoth("server %v is not started again, because it may have lost entries that the majority needs", h)
		h.damage = errDecayed
	}
}

// invalidateLogModels has the observer expect nothing of a store.
func (h *host) invalidateLogModels() {
	h.damageExpected = true
	for _, o := range h.w.oracle.groups {
		m := o.logs[h.number-1]
		former := m.durable
		m.beforeLoss, m.needsReload = &former, true
	}
}

// reloadLogModel takes what a store holds for what it promises from now on. It must be a part of what it was once given.
func (o *groupOracle) reloadLogModel(h *host) error {
	m := o.logs[h.number-1]
	found, err := o.readLogImage(h.store.log())
	if err != nil {
		return err
	}
	for i := found.base + 1; i < found.next(); i++ {
		term, chain, _ := found.entryAt(i)
		if was, ok := o.entries[entryID{i, term}]; !ok || was.chain != chain {
			o.w.fail(checkDurable, "server %v group %d: index %d, term %d in the store differs from what was written", h, o.group, i, term)
		}
	}
	for b := range o.votes {
		if b.store == h.identity.Store && b.term >= found.hard.Term {
			delete(o.votes, b)
		}
	}
	if h.segmentsRolledBack && !found.hard.Lost {
		o.w.fail(checkSyncMarker, "server %v group %d did not detect at startup that its log ends before the last save recorded in its witness file", h, o.group)
	}
	if found.hard.Lost && !m.durable.hard.Lost {
		o.w.countSituation(sawTailLost)
		o.w.traceBoth("server %v group %d starts with a log whose last entries are missing", h, o.group)
	}
	m.durable, m.requested, m.pending, m.needsReload = found, found.clone(), nil, false
	return nil
}

// readLogImage makes an image of what a log holds.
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

// handleDamagedStore deals with a server that stops because its store is damaged.
func (h *host) handleDamagedStore(why error) {
	w := h.w
	w.countSituation(sawStoreDamaged)
	w.traceBoth("server %v has a damaged store: %s", h, firstLine(why))
	h.damage = why
	h.startRepair()
}
