package replica

import (
	"cmp"
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"time"

	"github.com/oarlock/oarlock/internal/wire"
	"github.com/oarlock/oarlock/persistentlog"
	"github.com/oarlock/oarlock/raft"
)

// proposalQueue packs proposals into blocks for the Node, and parks those that must wait.
type proposalQueue struct {
	basePart
	builtBlocks  []builtBlock // this turn's blocks, which still need their headers from the Node
	parked       []proposal   // proposals that wait for the end of a leadership transfer
	resumeParked bool         // the transfer has ended, so the parked proposals can be handled
	sessionDraws uint64       // the number of random session ids that this replica has generated
}

// builtBlock is a block whose entries are encoded, and whose header the Node has yet to supply.
type builtBlock struct {
	first raft.Index
	buf   []byte
}

// entrySize returns the space that an entry of the given size takes in a block, including its length prefix.
func entrySize(size int) int {
	switch {
	case size < 1<<8:
		return size + 2
	case size < 1<<16:
		return size + 3
	}
	return size + 5
}

func commandOf(p *proposal) wire.Command {
	return wire.Command{Session: p.Session, Sequence: p.Sequence, Floor: p.Floor, Command: p.Command}
}

// A block ends at blockBytesTarget, unless a single command is larger. A log stores and moves whole blocks, so its
// memory use grows with the largest block.
//
// A turn stops taking proposals after the block that takes its total above turnBytesMax. Its blocks then fit into one
// call to Save, and are on their way to the disk and the followers while the next turn encodes the rest.
const (
	blockBytesTarget = 256 << 10
	turnBytesMax     = persistentlog.SaveBytesMax - blockBytesTarget
)

// handle packs this turn's proposals into blocks and proposes them. Proposals beyond turnBytesMax are left for
// the next turn. During a leadership transfer, the proposals are parked instead.
func (q *proposalQueue) handle(now time.Duration, in *Inputs) {
	r := q.r
	staysParked := len(q.parked) > 0 && !q.resumeParked // New proposals must not overtake the parked ones.
	if r.identity.holdsForProbes() || staysParked {
		q.resumeParked = false
		q.park(in)
		return
	}
	q.unpark(in)
	r.quarantine.refuseProposals(in)
	q.refuseForFullCaches(in)
	blockBytesMax := min(r.shared.options.BlockBytesMax, blockBytesTarget)
	for turn := 0; in.proposalsHandled < len(in.proposals); {
		if turn >= turnBytesMax && in.maySplit {
			return
		}
		ps := in.proposals[in.proposalsHandled:]
		if r.missesTerm(&ps[0]) {
			r.refuseProposals(in, 1, r.missedTermError(&ps[0]))
			continue
		}
		if ps[0].Kind == raft.KindRollback && !r.rollbacks.admitStep(in) {
			continue
		}
		n, bytes := 1, raft.BlockHeaderSize
		if ps[0].Kind == raft.KindCommand {
			n, bytes = q.measureCommands(ps, blockBytesMax)
		} else {
			q.drawSessionID(now, &ps[0])
			bytes += entrySize(len(ps[0].body()))
		}
		if err := q.checkProposable(&ps[0]); err != nil {
			r.refuseProposals(in, n, err)
			continue
		}
		first, err := q.proposeBlock(now, ps[0].Kind, n, bytes)
		if errors.Is(err, raft.ErrTransferring) {
			q.park(in)
			return
		}
		if err != nil {
			r.refuseProposals(in, n, r.translateNodeError(err))
			continue
		}
		in.proposalsHandled += n
		q.buildBlock(first, ps[:n], bytes)
		turn += bytes
	}
}

// measureCommands returns how many of the first proposals form one block of commands, and the size of that block.
func (q *proposalQueue) measureCommands(ps []proposal, blockBytesMax int) (n, bytes int) {
	bytes = raft.BlockHeaderSize
	for ; n < len(ps) && ps[n].Kind == raft.KindCommand && !q.r.missesTerm(&ps[n]); n++ {
		size := entrySize(commandOf(&ps[n]).Size())
		if n > 0 && bytes+size > blockBytesMax {
			break
		}
		bytes += size
	}
	return n, bytes
}

// appendOrHold appends proposals to the log, unless they should wait for a larger batch.
func (q *proposalQueue) appendOrHold(now time.Duration, in *Inputs) {
	if in.mayHold && !q.resumeParked && q.r.Holds() {
		return
	}
	q.handle(now, in)
	if in.firstProposalAt != 0 && len(q.builtBlocks) > 0 {
		q.r.shared.latency.queue.add(now - in.firstProposalAt)
	}
}

// drawSessionID chooses a random id for the session that a proposal opens, if the group is finalized. If the id were
// the entry's index, a group restored from an old disk image could give a lost session's id to another client.
func (q *proposalQueue) drawSessionID(now time.Duration, p *proposal) {
	if p.Kind != raft.KindSession || p.Session != 0 || !q.r.applier.Rules().Finalized() {
		return
	}
	q.sessionDraws++
	o := &q.r.shared.options
	p.drawnSession = wire.SessionIDMin + rand.NewPCG(o.RunID^o.Seed^q.sessionDraws<<32, uint64(now)).Uint64()%wire.SessionIDMin
}

// checkProposable returns why the group accepts no proposals of this kind now, or nil.
func (q *proposalQueue) checkProposable(p *proposal) error {
	if err := cmp.Or(q.r.identity.rivalError(), q.r.quarantine.splitRejection()); err != nil && p.Kind == raft.KindCommand {
		return err
	}
	if p.needsDiskSpace() && q.r.node.ReadOnly() {
		return q.r.space.diskFullError()
	}
	return nil
}

// refuseProposals fails the next n proposals, which have not been appended.
func (r *Replica) refuseProposals(in *Inputs, n int, why error) {
	for i := range in.proposals[in.proposalsHandled : in.proposalsHandled+n] {
		r.answer(in.proposals[in.proposalsHandled+i].done, nil, why)
	}
	in.proposalsHandled += n
}

// proposeBlock proposes a block to the Node, unless the unsaved entries would exceed the uncommitted limit. Followers
// can commit entries that a slow local disk has not saved, and those entries still occupy memory here.
func (q *proposalQueue) proposeBlock(now time.Duration, kind raft.Kind, entries, bytes int) (raft.Index, error) {
	r := q.r
	if r.role == raft.RoleLeader {
		if unsaved := r.tail.UnsavedBytes(); unsaved > 0 && unsaved+q.builtBytes()+int64(bytes) > r.bounds.uncommitted.Max {
			return 0, raft.ErrUncommittedFull
		}
	}
	if err := r.anchorProposal(now, bytes); err != nil {
		return 0, err
	}
	return r.node.Propose(now, kind, uint32(entries), bytes)
}

// builtBytes returns the size of the blocks that this turn has proposed but not yet appended to the tail.
func (q *proposalQueue) builtBytes() (bytes int64) {
	for k := range q.builtBlocks {
		bytes += int64(len(q.builtBlocks[k].buf))
	}
	return bytes
}

// body returns the encoded entry of a session or rollback proposal.
func (p *proposal) body() []byte {
	if p.Kind == raft.KindRollback {
		return p.Command
	}
	return wire.AppendSessionEntry(nil, sessionEntryOf(p))
}

// sessionEntryOf returns the entry for a proposal of kind KindSession.
func sessionEntryOf(p *proposal) wire.SessionEntry {
	switch {
	case p.Session == 0:
		return wire.SessionEntry{Op: wire.SessionOpen, Session: p.drawnSession}
	case p.Keep:
		return wire.SessionEntry{Op: wire.SessionKeep, Session: p.Session}
	}
	return wire.SessionEntry{Op: wire.SessionClose, Session: p.Session}
}

// buildBlock encodes proposals as the entries of a block. No later step encodes them again.
func (q *proposalQueue) buildBlock(first raft.Index, ps []proposal, bytes int) {
	buf := make([]byte, raft.BlockHeaderSize, bytes)
	for i := range ps {
		if ps[i].Kind != raft.KindCommand {
			buf = raft.AppendEntry(buf, ps[i].body())
		} else {
			c := commandOf(&ps[i])
			buf = wire.AppendCommand(raft.AppendEntryHeader(buf, c.Size()), c)
		}
		q.r.inflight.addWaiter(first+raft.Index(i), ps[i].done)
	}
	if ps[0].Kind == raft.KindCommand {
		q.r.answers.noteCommands(first, ps)
	}
	q.builtBlocks = append(q.builtBlocks, builtBlock{first: first, buf: buf})
}

// appendEntry proposes one entry for which no caller waits, and returns its index.
func (q *proposalQueue) appendEntry(now time.Duration, kind raft.Kind, body []byte) (raft.Index, error) {
	buf := raft.AppendEntry(make([]byte, raft.BlockHeaderSize), body)
	index, err := q.proposeBlock(now, kind, 1, len(buf))
	if err == nil {
		q.builtBlocks = append(q.builtBlocks, builtBlock{first: index, buf: buf})
	}
	return index, err
}

// fillBlankBlock builds one of the leader's own blocks. The Node supplies only the header, and the entries come from
// this turn's proposals or from the membership.
func (q *proposalQueue) fillBlankBlock(b raft.Block, m *raft.MembershipAt) (raft.Block, error) {
	meta := b.Meta()
	meta.Chain = q.r.tail.Chain
	switch meta.Kind {
	case raft.KindCommand, raft.KindSession, raft.KindRollback, raft.KindUpgrade:
		if buf := q.takeBuilt(meta.First); buf != nil {
			q.r.inflight.addBlock(meta, len(buf))
			return raft.NewBlock(meta, buf), nil
		}
	case raft.KindMembership:
		if m != nil && m.Index == meta.First {
			body := wire.AppendMembership(nil, m.Membership)
			return raft.NewBlock(meta, raft.AppendEntry(make([]byte, raft.BlockHeaderSize, raft.BlockHeaderSize+5+len(body)), body)), nil
		}
	case raft.KindNoOp, raft.KindClock:
		if buf := q.takeBuilt(meta.First); buf != nil { // a check or a seal
			return raft.NewBlock(meta, buf), nil
		}
		return q.r.buildAnchor(meta), nil
	}
	return b, fmt.Errorf("the consensus module appended a %s entry at index %d without a matching proposal", meta.Kind, meta.First)
}

// takeBuilt returns this turn's block that begins at first, or nil.
func (q *proposalQueue) takeBuilt(first raft.Index) (buf []byte) {
	for k := range q.builtBlocks {
		if b := &q.builtBlocks[k]; b.first == first {
			buf, b.buf = b.buf, nil
			break
		}
	}
	return buf
}

// forgetBuiltBlocks empties the list of this turn's blocks, once they are in the tail.
func (q *proposalQueue) forgetBuiltBlocks() { q.builtBlocks = q.builtBlocks[:0] }

// translateNodeError converts the Node's refusal of a request into this package's error. Nothing has been appended.
func (r *Replica) translateNodeError(err error) error {
	switch {
	case errors.Is(err, raft.ErrUncommittedFull):
		r.bounds.uncommitted.refused.Add(1)
		return fmt.Errorf("%w: %w", wire.ErrBusy, err)
	case errors.Is(err, raft.ErrNotLeader):
		return r.notLeaderError()
	case errors.Is(err, raft.ErrFault):
		return fmt.Errorf("%w: %w", wire.ErrFenced, err)
	}
	return fmt.Errorf("%w: %w", wire.ErrBusy, err)
}

func (r *Replica) notLeaderError() error {
	if r.bootstrap == nil || !r.bootstrap.Complete {
		s := r.node.Status()
		if !s.Born && len(s.BirthMissing) == 0 && len(r.group.Founders) == 0 {
			return fmt.Errorf("%w: server %d is not a member of group %d yet", wire.ErrNotReady, r.shared.identity.Server, r.group.ID)
		}
		if !s.Born {
			return fmt.Errorf("%w: group %d is waiting for its initial members %d", wire.ErrNotReady, r.group.ID, s.BirthMissing)
		}
	}
	if m, ok := r.nextRedirectTarget(); ok {
		return r.redirectTo(m)
	}
	if r.witness.on && r.role == raft.RoleLeader {
		return errWitnessLeads
	}
	if r.leader == 0 || r.leader == r.shared.identity.Server {
		return wire.ErrNoLeader
	}
	m, _ := r.membership.Member(r.leader)
	m.ID = r.leader // the leader may be missing from the local membership
	return r.redirectTo(m)
}

// nextRedirectTarget returns the server to which a removed server redirects a client. It cycles through the known voters,
// because they know the current leader and a removed server does not. ok is false if this server is a member.
func (r *Replica) nextRedirectTarget() (m raft.Member, ok bool) {
	self := r.shared.identity
	_, is := r.membership.Find(self.Server, self.Store)
	if is && !r.removalReported { // a removed server's own log may still list it as a member
		return raft.Member{}, false
	}
	voters := slices.DeleteFunc(slices.Clone(r.membership.Voters), func(m raft.Member) bool { return m.ID == self.Server && m.Store == self.Store })
	if len(voters) == 0 {
		return raft.Member{}, false
	}
	r.redirects++
	return voters[r.redirects%len(voters)], true
}

// park keeps the proposals that arrive during a leadership transfer. They are proposed or refused when the
// transfer ends. Until then they count as uncommitted, so that the inbox refuses further proposals at the limit.
func (q *proposalQueue) park(in *Inputs) {
	for in.proposalsHandled < len(in.proposals) {
		if p, ok := q.keep(in); ok {
			q.parked = append(q.parked, p)
		}
	}
}

// keep takes the next proposal and counts it as uncommitted. If that would exceed the limit, it refuses the
// proposal instead.
func (q *proposalQueue) keep(in *Inputs) (p proposal, ok bool) {
	r := q.r
	p = in.proposals[in.proposalsHandled]
	size := proposalSize(len(p.Command))
	// Check the limit again: when the inbox accepted this proposal, it did not count the other proposals queued there.
	if r.bounds.uncommitted.isFull(size) || r.shared.bounds.uncommitted.isFull(size) {
		r.refuseProposals(in, 1, r.translateNodeError(raft.ErrUncommittedFull))
		return p, false
	}
	p.bytes = 0 // finishTurn releases the proposal's inbox bytes in this turn
	p.keptAt = r.now
	q.addKeptBytes(size)
	in.proposalsHandled++
	return p, true
}

func (q *proposalQueue) addKeptBytes(bytes int64) {
	q.r.bounds.uncommitted.add(bytes)
	q.r.shared.bounds.uncommitted.add(bytes)
}

// unpark puts the parked proposals in front of this turn's proposals.
func (q *proposalQueue) unpark(in *Inputs) {
	q.resumeParked = false
	if len(q.parked) > 0 {
		in.proposals = slices.Insert(in.proposals, in.proposalsHandled, q.takeParked()...)
	}
}

func (q *proposalQueue) takeParked() []proposal {
	parked := q.parked
	q.parked = nil
	for i := range parked {
		q.addKeptBytes(-proposalSize(len(parked[i].Command)))
	}
	return parked
}

// failParked fails the parked proposals, which have not been appended.
func (q *proposalQueue) failParked(why error) {
	for _, p := range q.takeParked() {
		q.r.answer(p.done, nil, why)
	}
}

// resume allows the parked proposals to be handled.
func (q *proposalQueue) resume() { q.resumeParked = true }

// deadline asks for a turn at once if parked proposals may continue.
func (q *proposalQueue) deadline() time.Duration {
	if q.resumeParked && len(q.parked) > 0 {
		return q.r.now
	}
	return raft.Never
}

func (q *proposalQueue) hasOpenWork() bool { return len(q.parked) > 0 }

func (q *proposalQueue) releaseMemory() {
	ReleaseBuffer(&q.builtBlocks)
	ReleaseBuffer(&q.parked)
}

func (q *proposalQueue) stop(why error) { q.failParked(why) }

func (r *Replica) leaderTerm() raft.Term {
	if r.role != raft.RoleLeader {
		return 0
	}
	return r.term
}

// missesTerm reports whether a proposal is bound to a term other than the current one. It asks the Node, because r.term
// does not include the messages of this turn yet.
func (r *Replica) missesTerm(p *proposal) bool { return p.Term != 0 && p.Term != r.node.Term() }

func (r *Replica) missedTermError(p *proposal) error {
	return fmt.Errorf("%w: server %d does not lead group %d in term %d", wire.ErrNotLeader, r.shared.identity.Server, r.group.ID, p.Term)
}
