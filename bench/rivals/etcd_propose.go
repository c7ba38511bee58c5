package rivals

import (
	"encoding/binary"
	"sync"

	"go.etcd.io/raft/v3"
	"go.etcd.io/raft/v3/raftpb"
)

// etcdInbox holds the input that waits for a member's loop.
type etcdInbox struct {
	mu       sync.Mutex
	messages []*raftpb.Message
	entries  []*raftpb.Entry // entries to propose
	calls    []func(*raft.RawNode)
	wake     chan struct{}
}

func (i *etcdInbox) put(add func(*etcdInbox)) {
	i.mu.Lock()
	add(i)
	i.mu.Unlock()
	select {
	case i.wake <- struct{}{}:
	default:
	}
}

func (i *etcdInbox) call(f func(*raft.RawNode)) {
	i.put(func(i *etcdInbox) { i.calls = append(i.calls, f) })
}

// deliver passes all pending input to raft. It returns false if raft dropped the proposals, which happens without a
// leader. Errors for messages from older terms are harmless and are ignored.
func (i *etcdInbox) deliver(r *raft.RawNode) bool {
	i.mu.Lock()
	messages, entries, calls := i.messages, i.entries, i.calls
	i.messages, i.entries, i.calls = nil, nil, nil
	i.mu.Unlock()
	for _, m := range messages {
		_ = r.Step(m)
	}
	for _, f := range calls {
		f(r)
	}
	if len(entries) == 0 {
		return true
	}
	kind, from := raftpb.MsgProp, r.BasicStatus().ID
	return r.Step(&raftpb.Message{Type: &kind, From: &from, Entries: entries}) == nil
}

// etcdProposals tracks the commands that clients are waiting for.
type etcdProposals struct {
	mu      sync.Mutex
	last    uint64
	waiting map[uint64]chan bool // keyed by command id; true means applied, false means retry
	slots   sync.Pool
}

func newEtcdProposals() *etcdProposals {
	return &etcdProposals{waiting: make(map[uint64]chan bool), slots: sync.Pool{New: func() any { return make(chan bool, 1) }}}
}

// propose returns true once the command is applied, or false if the command may have been lost.
func (p *etcdProposals) propose(command []byte, at *etcdMember) bool {
	slot := p.slots.Get().(chan bool)
	p.mu.Lock()
	p.last++
	id := p.last
	p.waiting[id] = slot
	p.mu.Unlock()
	entry := &raftpb.Entry{Data: append(binary.BigEndian.AppendUint64(make([]byte, 0, 8+len(command)), id), command...)}
	at.inbox.put(func(i *etcdInbox) { i.entries = append(i.entries, entry) })
	applied := <-slot
	p.slots.Put(slot)
	return applied
}

// markApplied wakes the clients that wait for these entries.
func (p *etcdProposals) markApplied(entries []*raftpb.Entry) {
	p.mu.Lock()
	defer p.mu.Unlock()
	for _, e := range entries {
		if data := e.GetData(); e.GetType() == raftpb.EntryNormal && len(data) >= 8 {
			p.wake(binary.BigEndian.Uint64(data), true)
		}
	}
}

func (p *etcdProposals) wake(id uint64, applied bool) {
	if slot, ok := p.waiting[id]; ok {
		delete(p.waiting, id)
		slot <- applied
	}
}

// retryAll tells all waiting clients to propose again, because the leader has changed.
func (p *etcdProposals) retryAll() {
	p.mu.Lock()
	defer p.mu.Unlock()
	for id := range p.waiting {
		p.wake(id, false)
	}
}
