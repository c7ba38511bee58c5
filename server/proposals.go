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

// ownBlock is what a leader has appended and no quorum has confirmed.
type ownBlock struct {
	next  raft.Index
	bytes int64
	at    time.Duration // when it was appended
}

func (r *replica) countOwn(bytes int64) {
	if bytes != 0 {
		r.ownBytes += bytes
		r.bounds.uncommitted.add(bytes)
		r.shared.bounds.uncommitted.add(bytes)
	}
}

func (r *replica) ownAppended(meta raft.BlockMeta, bytes int) {
	r.ownNext = meta.First + raft.Index(meta.Count)
	r.own = append(r.own, ownBlock{next: r.ownNext, bytes: int64(bytes), at: r.now})
	r.countOwn(int64(bytes))
	r.batching.appended(r.now, int(meta.Count), bytes)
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

// propose groups what arrived into blocks: as many commands as go into one. What is too much for a turn is left for the
// next. While leadership is being handed over, proposals are parked.
func (r *replica) propose(now time.Duration, in *inputs) {
	if len(r.parked) > 0 && !r.resume {
		r.park(in)
		return
	}
	r.unpark(in)
	blockBytesMax := min(r.shared.options.BlockBytesMax, blockBytesTarget)
	for turn := 0; in.proposed < len(in.proposals) && (turn < turnBytesMax || !in.mayLeave); {
		ps := in.proposals[in.proposed:]
		if ps[0].Kind == raft.KindSetBack && !r.admitSetBack(in) {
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
		if ps[0].writes() && r.node.ReadOnly() {
			r.refuse(in, n, r.diskFull())
			continue
		}
		first, err := r.offer(now, ps[0].Kind, n, bytes)
		if errors.Is(err, raft.ErrTransferring) {
			r.park(in)
			return
		}
		if err != nil {
			r.refuse(in, n, r.refusal(err))
			continue
		}
		in.proposed += n
		r.build(first, ps[:n], bytes)
		turn += bytes
	}
}

// refuse answers the next n proposals: none of them was appended.
func (r *replica) refuse(in *inputs, n int, why error) {
	for i := range in.proposals[in.proposed : in.proposed+n] {
		r.answer(in.proposals[in.proposed+i].done, nil, why)
	}
	in.proposed += n
}

// offer proposes a block to the Node, unless this server's disk is so far behind that what waits for it would pass the
// bound of uncommitted bytes: followers may have committed it all, and it is in memory here all the same.
func (r *replica) offer(now time.Duration, kind raft.Kind, entries, bytes int) (raft.Index, error) {
	if r.role == raft.RoleLeader {
		if unsaved := r.tail.unsaved(); unsaved > 0 && unsaved+r.builtBytes()+int64(bytes) > r.bounds.uncommitted.Max {
			return 0, raft.ErrUncommittedFull
		}
	}
	return r.node.Propose(now, kind, uint32(entries), bytes)
}

// builtBytes is the size of the blocks that this turn has proposed and that are not in the tail yet.
func (r *replica) builtBytes() (bytes int64) {
	for k := range r.built {
		bytes += int64(len(r.built[k].buf))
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

// build lays the entries of a block: the only time that they are encoded.
func (r *replica) build(first raft.Index, ps []proposal, bytes int) {
	buf := make([]byte, raft.BlockHeaderSize, bytes)
	for i := range ps {
		if ps[i].Kind != raft.KindCommand {
			buf = raft.AppendEntry(buf, ps[i].body())
		} else {
			c := commandOf(&ps[i])
			buf = wire.AppendCommand(raft.AppendEntryHeader(buf, c.Size()), c)
		}
		r.fresh = append(r.fresh, apply.Waiter{Index: first + raft.Index(i), Done: ps[i].done})
	}
	r.built = append(r.built, builtBlock{first: first, buf: buf})
}

// refusal is what a client is told of an error of the Node's door: certainly nothing was appended.
func (r *replica) refusal(err error) error {
	switch {
	case errors.Is(err, raft.ErrUncommittedFull):
		r.bounds.uncommitted.refused.Add(1)
		return fmt.Errorf("%w: %w", ErrBusy, err)
	case errors.Is(err, raft.ErrNotLeader):
		return r.notLeader()
	case errors.Is(err, raft.ErrFault):
		return fmt.Errorf("%w: %w", ErrFenced, err)
	}
	return fmt.Errorf("%w: %w", ErrBusy, err)
}

func (r *replica) notLeader() error {
	if r.birth == nil || !r.birth.Complete {
		s := r.node.Status()
		if !s.Born && len(s.BirthMissing) == 0 && len(r.group.Founders) == 0 {
			return fmt.Errorf("%w: server %d is not a member of group %d yet", ErrNotReady, r.shared.identity.Server, r.group.ID)
		}
		if !s.Born {
			return fmt.Errorf("%w: group %d is waiting for its initial members %d", ErrNotReady, r.group.ID, s.BirthMissing)
		}
	}
	if m, ok := r.elsewhere(); ok {
		return r.leaderAt(m)
	}
	if r.leader == 0 || r.leader == r.shared.identity.Server {
		return ErrNoLeader
	}
	m, _ := r.membership.Member(r.leader)
	m.ID = r.leader // it may be no member of what is known here
	return r.leaderAt(m)
}

// elsewhere is where a server that is no member any more sends clients: to the voters that it knows of, one after the other. It
// hears of no leader, and one of them does. ok is false at a member.
func (r *replica) elsewhere() (m raft.Member, ok bool) {
	self := r.shared.identity
	_, is := r.membership.Find(self.Server, self.Store)
	if is && !r.orders.removed { // it may have been told that it was removed, and have a log that is older than that
		return raft.Member{}, false
	}
	voters := slices.DeleteFunc(slices.Clone(r.membership.Voters), func(m raft.Member) bool { return m.ID == self.Server && m.Store == self.Store })
	if len(voters) == 0 {
		return raft.Member{}, false
	}
	r.pointed++
	return voters[r.pointed%len(voters)], true
}

// park keeps proposals that came while leadership is being handed over. They are refused, or proposed, when it has ended; until
// then they count as uncommitted, so that the door refuses what would be too many.
func (r *replica) park(in *inputs) {
	for in.proposed < len(in.proposals) {
		p := in.proposals[in.proposed]
		size := proposalSize(len(p.Command))
		if r.bounds.uncommitted.full(size) || r.shared.bounds.uncommitted.full(size) { // the door did not know what else was in the inbox
			r.refuse(in, 1, r.refusal(raft.ErrUncommittedFull))
			continue
		}
		p.bytes = 0 // the turn gives back what it counted in the inbox
		r.countParked(size)
		r.parked = append(r.parked, p)
		in.proposed++
	}
}

func (r *replica) countParked(bytes int64) {
	r.bounds.uncommitted.add(bytes)
	r.shared.bounds.uncommitted.add(bytes)
}

// unpark puts the proposals that were parked in front of this turn's.
func (r *replica) unpark(in *inputs) {
	r.resume = false
	if len(r.parked) > 0 {
		in.proposals = slices.Insert(in.proposals, in.proposed, r.takeParked()...)
	}
}

func (r *replica) takeParked() []proposal {
	parked := r.parked
	r.parked = nil
	for i := range parked {
		r.countParked(-proposalSize(len(parked[i].Command)))
	}
	return parked
}

// dropParked answers the proposals that were parked. None of them was appended.
func (r *replica) dropParked(why error) {
	for _, p := range r.takeParked() {
		r.answer(p.done, nil, why)
	}
}
