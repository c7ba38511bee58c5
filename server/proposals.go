package server

import (
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/oarlock/oarlock/internal/apply"
	"github.com/oarlock/oarlock/internal/wire"
	"github.com/oarlock/oarlock/persistentlog"
	"github.com/oarlock/oarlock/raft"
)

// builtBlock is a block whose entries are encoded, and whose header the Node has yet to supply.
type builtBlock struct {
	first raft.Index
	buf   []byte
}

// uncommittedBlock is a block that this leader has appended but not yet committed.
type uncommittedBlock struct {
	next       raft.Index
	bytes      int64
	appendedAt time.Duration
}

func (r *replica) addUncommittedBytes(bytes int64) {
	if bytes != 0 {
		r.uncommittedBytes += bytes
		r.bounds.uncommitted.add(bytes)
		r.shared.bounds.uncommitted.add(bytes)
	}
}

func (r *replica) trackUncommitted(meta raft.BlockMeta, bytes int) {
	r.lastProposalEnd = meta.First + raft.Index(meta.Count)
	r.uncommitted = append(r.uncommitted, uncommittedBlock{next: r.lastProposalEnd, bytes: int64(bytes), appendedAt: r.now})
	r.addUncommittedBytes(int64(bytes))
	r.batching.recordBatch(r.now, int(meta.Count), bytes)
	if r.quiet.busy {
		r.batching.holdUntil = 0 // the syncs are shared with the other groups anyway
	}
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
// A turn stops taking proposals after the block that passes turnBytesMax. Its blocks then fit into one call to Save,
// and are on their way to the disk and the followers while the next turn encodes the rest.
const (
	blockBytesTarget = 256 << 10
	turnBytesMax     = persistentlog.SaveBytesMax - blockBytesTarget
)

// handleProposals packs this turn's proposals into blocks and proposes them. Proposals beyond turnBytesMax are left for
// the next turn. During a leadership transfer, the proposals are parked instead.
func (r *replica) handleProposals(now time.Duration, in *inputs) {
	if r.holdsForProbes() || len(r.parked) > 0 && !r.resumeParked {
		r.resumeParked = false
		r.parkProposals(in)
		return
	}
	r.unparkProposals(in)
	r.refuseProposalsInQuarantine(in)
	blockBytesMax := min(r.shared.options.BlockBytesMax, blockBytesTarget)
	for turn := 0; in.proposalsHandled < len(in.proposals) && (turn < turnBytesMax || !in.maySplit); {
		ps := in.proposals[in.proposalsHandled:]
		if ps[0].Kind == raft.KindRollback && !r.admitRollbackStep(in) {
			continue
		}
		n, bytes := 1, raft.BlockHeaderSize
		if ps[0].Kind == raft.KindCommand {
			n = 0
			for ; n < len(ps) && ps[n].Kind == raft.KindCommand; n++ {
				size := entrySize(commandOf(&ps[n]).Size())
				if n > 0 && bytes+size > blockBytesMax {
					break
				}
				bytes += size
			}
		} else {
			r.drawSessionID(now, &ps[0])
			bytes += entrySize(len(ps[0].body()))
		}
		if err := r.checkProposable(&ps[0]); err != nil {
			r.refuseProposals(in, n, err)
			continue
		}
		first, err := r.proposeBlock(now, ps[0].Kind, n, bytes)
		if errors.Is(err, raft.ErrTransferring) {
			r.parkProposals(in)
			return
		}
		if err != nil {
			r.refuseProposals(in, n, r.translateNodeError(err))
			continue
		}
		in.proposalsHandled += n
		r.buildBlock(first, ps[:n], bytes)
		turn += bytes
	}
}

// checkProposable returns why the group accepts no proposals of this kind now, or nil.
func (r *replica) checkProposable(p *proposal) error {
	if err := r.rivalError(); err != nil && p.Kind == raft.KindCommand {
		return err
	}
	if p.needsDiskSpace() && r.node.ReadOnly() {
		return r.diskFullError()
	}
	return nil
}

// refuseProposals fails the next n proposals, which have not been appended.
func (r *replica) refuseProposals(in *inputs, n int, why error) {
	for i := range in.proposals[in.proposalsHandled : in.proposalsHandled+n] {
		r.answer(in.proposals[in.proposalsHandled+i].done, nil, why)
	}
	in.proposalsHandled += n
}

// proposeBlock proposes a block to the Node, unless the unsaved entries would exceed the uncommitted limit. Followers
// can commit entries that a slow local disk has not saved, and those entries still occupy memory here.
func (r *replica) proposeBlock(now time.Duration, kind raft.Kind, entries, bytes int) (raft.Index, error) {
	if r.role == raft.RoleLeader {
		if unsaved := r.tail.UnsavedBytes(); unsaved > 0 && unsaved+r.builtBytes()+int64(bytes) > r.bounds.uncommitted.Max {
			return 0, raft.ErrUncommittedFull
		}
	}
	if err := r.anchorProposal(now, bytes); err != nil {
		return 0, err
	}
	return r.node.Propose(now, kind, uint32(entries), bytes)
}

// builtBytes returns the size of the blocks that this turn has proposed but not yet appended to the tail.
func (r *replica) builtBytes() (bytes int64) {
	for k := range r.builtBlocks {
		bytes += int64(len(r.builtBlocks[k].buf))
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
func (r *replica) buildBlock(first raft.Index, ps []proposal, bytes int) {
	buf := make([]byte, raft.BlockHeaderSize, bytes)
	for i := range ps {
		if ps[i].Kind != raft.KindCommand {
			buf = raft.AppendEntry(buf, ps[i].body())
		} else {
			c := commandOf(&ps[i])
			buf = wire.AppendCommand(raft.AppendEntryHeader(buf, c.Size()), c)
		}
		r.newWaiters = append(r.newWaiters, apply.Waiter{Index: first + raft.Index(i), Done: ps[i].done})
	}
	r.builtBlocks = append(r.builtBlocks, builtBlock{first: first, buf: buf})
}

// translateNodeError converts the Node's refusal of a request into this package's error. Nothing has been appended.
func (r *replica) translateNodeError(err error) error {
	switch {
	case errors.Is(err, raft.ErrUncommittedFull):
		r.bounds.uncommitted.refused.Add(1)
		return fmt.Errorf("%w: %w", ErrBusy, err)
	case errors.Is(err, raft.ErrNotLeader):
		return r.notLeaderError()
	case errors.Is(err, raft.ErrFault):
		return fmt.Errorf("%w: %w", ErrFenced, err)
	}
	return fmt.Errorf("%w: %w", ErrBusy, err)
}

func (r *replica) notLeaderError() error {
	if r.bootstrap == nil || !r.bootstrap.Complete {
		s := r.node.Status()
		if !s.Born && len(s.BirthMissing) == 0 && len(r.group.Founders) == 0 {
			return fmt.Errorf("%w: server %d is not a member of group %d yet", ErrNotReady, r.shared.identity.Server, r.group.ID)
		}
		if !s.Born {
			return fmt.Errorf("%w: group %d is waiting for its initial members %d", ErrNotReady, r.group.ID, s.BirthMissing)
		}
	}
	if m, ok := r.nextRedirectTarget(); ok {
		return r.redirectTo(m)
	}
	if r.leader == 0 || r.leader == r.shared.identity.Server {
		return ErrNoLeader
	}
	m, _ := r.membership.Member(r.leader)
	m.ID = r.leader // the leader may be missing from the local membership
	return r.redirectTo(m)
}

// nextRedirectTarget returns the server to which a removed server redirects a client. A removed server no longer learns
// who leads, but the voters do, so it cycles through the voters that it knows. ok is false if this server is a member.
func (r *replica) nextRedirectTarget() (m raft.Member, ok bool) {
	self := r.shared.identity
	_, is := r.membership.Find(self.Server, self.Store)
	if is && !r.admin.removalReported { // a removed server's own log may still list it as a member
		return raft.Member{}, false
	}
	voters := slices.DeleteFunc(slices.Clone(r.membership.Voters), func(m raft.Member) bool { return m.ID == self.Server && m.Store == self.Store })
	if len(voters) == 0 {
		return raft.Member{}, false
	}
	r.redirects++
	return voters[r.redirects%len(voters)], true
}

// parkProposals keeps the proposals that arrive during a leadership transfer. They are proposed or refused when the
// transfer ends. Until then they count as uncommitted, so that the inbox refuses further proposals at the limit.
func (r *replica) parkProposals(in *inputs) {
	for in.proposalsHandled < len(in.proposals) {
		if p, ok := r.keepProposal(in); ok {
			r.parked = append(r.parked, p)
		}
	}
}

// keepProposal takes the next proposal and counts it as uncommitted. If that would exceed the limit, it refuses the
// proposal instead.
func (r *replica) keepProposal(in *inputs) (p proposal, ok bool) {
	p = in.proposals[in.proposalsHandled]
	size := proposalSize(len(p.Command))
	// The inbox did not count its other proposals when it accepted this one, so the limit is checked again.
	if r.bounds.uncommitted.isFull(size) || r.shared.bounds.uncommitted.isFull(size) {
		r.refuseProposals(in, 1, r.translateNodeError(raft.ErrUncommittedFull))
		return p, false
	}
	p.bytes = 0 // finishTurn releases the proposal's inbox bytes in this turn
	r.addParkedBytes(size)
	in.proposalsHandled++
	return p, true
}

func (r *replica) addParkedBytes(bytes int64) {
	r.bounds.uncommitted.add(bytes)
	r.shared.bounds.uncommitted.add(bytes)
}

// unparkProposals puts the parked proposals in front of this turn's proposals.
func (r *replica) unparkProposals(in *inputs) {
	r.resumeParked = false
	if len(r.parked) > 0 {
		in.proposals = slices.Insert(in.proposals, in.proposalsHandled, r.takeParked()...)
	}
}

func (r *replica) takeParked() []proposal {
	parked := r.parked
	r.parked = nil
	for i := range parked {
		r.addParkedBytes(-proposalSize(len(parked[i].Command)))
	}
	return parked
}

// failParked fails the parked proposals, which have not been appended.
func (r *replica) failParked(why error) {
	for _, p := range r.takeParked() {
		r.answer(p.done, nil, why)
	}
}
