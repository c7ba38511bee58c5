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

// builtBlock is a block whose entries are laid and whose header the Node has still to dictate.
type builtBlock struct {
	first raft.Index
	buf   []byte
}

// uncommittedBlock is what a leader has appended and no quorum has confirmed.
type uncommittedBlock struct {
	next       raft.Index
	bytes      int64
	appendedAt time.Duration // when it was appended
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
}

// entrySize is what an entry of size bytes takes in a block.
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

// A block is closed at blockBytesTarget, although one command alone may make it larger: the log, which lays blocks whole
// into tables and moves them about, takes memory in proportion to the largest. And a turn ends with the block that passes
// turnBytesMax, so that its save is one call, and on its way to disk and followers while the rest is still being laid.
const (
	blockBytesTarget = 256 << 10
	turnBytesMax     = persistentlog.SaveBytesMax - blockBytesTarget
)

// handleProposals groups what arrived into blocks: as many commands as go into one. What is too much for a turn is left for the
// next. While leadership is being handed over, proposals are parked.
func (r *replica) handleProposals(now time.Duration, in *inputs) {
	if len(r.parked) > 0 && !r.resumeParked {
		r.parkProposals(in)
		return
	}
	r.unparkProposals(in)
	blockBytesMax := min(r.shared.options.BlockBytesMax, blockBytesTarget)
	for turn := 0; in.proposalsHandled < len(in.proposals) && (turn < turnBytesMax || !in.maySplit); {
		ps := in.proposals[in.proposalsHandled:]
		if ps[0].Kind == raft.KindSetBack && !r.admitRollbackStep(in) {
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
			bytes += entrySize(len(ps[0].body()))
		}
		if ps[0].needsDiskSpace() && r.node.ReadOnly() {
			r.refuseProposals(in, n, r.diskFullError())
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

// refuseProposals answers the next n proposals: none of them was appended.
func (r *replica) refuseProposals(in *inputs, n int, why error) {
	for i := range in.proposals[in.proposalsHandled : in.proposalsHandled+n] {
		r.answer(in.proposals[in.proposalsHandled+i].done, nil, why)
	}
	in.proposalsHandled += n
}

// proposeBlock proposes a block to the Node, unless this server's disk is so far behind that what waits for it would pass the
// bound of uncommitted bytes: followers may have committed it all, and it is in memory here all the same.
func (r *replica) proposeBlock(now time.Duration, kind raft.Kind, entries, bytes int) (raft.Index, error) {
	if r.role == raft.RoleLeader {
		if unsaved := r.tail.unsavedBytes(); unsaved > 0 && unsaved+r.builtBytes()+int64(bytes) > r.bounds.uncommitted.Max {
			return 0, raft.ErrUncommittedFull
		}
	}
	return r.node.Propose(now, kind, uint32(entries), bytes)
}

// builtBytes is the size of the blocks that this turn has proposed and that are not in the tail yet.
func (r *replica) builtBytes() (bytes int64) {
	for k := range r.builtBlocks {
		bytes += int64(len(r.builtBlocks[k].buf))
	}
	return bytes
}

// body is the entry of a proposal that is not a command.
func (p *proposal) body() []byte {
	if p.Kind == raft.KindSetBack {
		return p.Command
	}
	return wire.AppendSessionEntry(nil, sessionEntryOf(p))
}

// sessionEntryOf is the entry that a proposal of kind session asks for.
func sessionEntryOf(p *proposal) wire.SessionEntry {
	switch {
	case p.Session == 0:
		return wire.SessionEntry{Op: wire.SessionOpen}
	case p.Keep:
		return wire.SessionEntry{Op: wire.SessionKeep, Session: p.Session}
	}
	return wire.SessionEntry{Op: wire.SessionClose, Session: p.Session}
}

// buildBlock lays the entries of a block: the only time that they are encoded.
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

// translateNodeError is what a client is told of an error of the Node's door: certainly nothing was appended.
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
	m.ID = r.leader // it may be no member of what is known here
	return r.redirectTo(m)
}

// nextRedirectTarget is where a server that is no member any more sends clients: to the voters that it knows of, one after the other. It
// hears of no leader, and one of them does. ok is false at a member.
func (r *replica) nextRedirectTarget() (m raft.Member, ok bool) {
	self := r.shared.identity
	_, is := r.membership.Find(self.Server, self.Store)
	if is && !r.admin.removalReported { // it may have been told that it was removed, and have a log that is older than that
		return raft.Member{}, false
	}
	voters := slices.DeleteFunc(slices.Clone(r.membership.Voters), func(m raft.Member) bool { return m.ID == self.Server && m.Store == self.Store })
	if len(voters) == 0 {
		return raft.Member{}, false
	}
	r.redirects++
	return voters[r.redirects%len(voters)], true
}

// parkProposals keeps proposals that came while leadership is being handed over. They are refused, or proposed, when it has ended; until
// then they count as uncommitted, so that the door refuses what would be too many.
func (r *replica) parkProposals(in *inputs) {
	for in.proposalsHandled < len(in.proposals) {
		p := in.proposals[in.proposalsHandled]
		size := proposalSize(len(p.Command))
		if r.bounds.uncommitted.isFull(size) || r.shared.bounds.uncommitted.isFull(size) { // the door did not know what else was in the inbox
			r.refuseProposals(in, 1, r.translateNodeError(raft.ErrUncommittedFull))
			continue
		}
		p.bytes = 0 // the turn gives back what it counted in the inbox
		r.addParkedBytes(size)
		r.parked = append(r.parked, p)
		in.proposalsHandled++
	}
}

func (r *replica) addParkedBytes(bytes int64) {
	r.bounds.uncommitted.add(bytes)
	r.shared.bounds.uncommitted.add(bytes)
}

// unparkProposals puts the proposals that were parked in front of this turn's.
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

// failParked answers the proposals that were parked. None of them was appended.
func (r *replica) failParked(why error) {
	for _, p := range r.takeParked() {
		r.answer(p.done, nil, why)
	}
}
