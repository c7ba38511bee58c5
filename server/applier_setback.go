package server

import (
	"bufio"
	"fmt"
	"io"

	"github.com/oarlock/oarlock/internal/wire"
	"github.com/oarlock/oarlock/raft"
	"github.com/oarlock/oarlock/statemachine"
)

// setBackEntry executes an entry of kind set-back. What it does depends only on the entries before it.
func (a *applier) setBackEntry(b raft.Block, i raft.Index, body []byte, done Completion) error {
	var result uint64
	var refused error
	s, err := a.executeFinish(b, i, body)
	if err != nil {
		answerUnknown(done, err)
		return fmt.Errorf("entry %d: %w", i, err)
	}
	switch u := a.upload.Upload; {
	case s.Op == wire.SetBackBegin && u.ID == 0:
		result = uint64(i)
		a.changeUpload(wire.Upload{ID: result, Token: s.Hash, Time: b.Time(), Began: b.Time()})
	case s.Op == wire.SetBackBegin && s.Hash == u.Token:
		result = u.ID
	case s.Op == wire.SetBackBegin:
		refused = otherUpload(u.ID)
	case s.Op == wire.SetBackCancel && (s.Upload == u.ID || s.Upload == 0):
		a.changeUpload(wire.Upload{})
	case u.ID == 0 || s.Upload != u.ID:
		result, refused = a.closedUpload(s)
	case s.Op == wire.SetBackPart:
		addPart(&u, b, s)
		u.Time, result = b.Time(), u.Bytes
		a.changeUpload(u)
	default:
		refused = fmt.Errorf("%w: backup upload %d cannot be applied because no server has verified it with a trial restore", ErrSetBack, u.ID)
	}
	a.took(b, i)
	if done != nil {
		done.Complete(setBackAnswer(result, refused))
	}
	return nil
}

func setBackAnswer(result uint64, refused error) ([]byte, error) {
	if refused != nil {
		return nil, refused
	}
	return wire.AppendSetBackResult(nil, result), nil
}

func otherUpload(id uint64) error {
	return fmt.Errorf("%w: another restore from a backup is in progress (started at entry %d); if its client has exited, that restore is cancelled automatically after %v",
		ErrSetBack, id, wire.UploadIdle)
}

// closedUpload answers a step for an upload that is not open. One that has finished has left a session as its receipt.
func (a *applier) closedUpload(s wire.SetBack) (uint64, error) {
	if receipt, ok := a.sessions.byID[s.Upload]; ok && s.Op == wire.SetBackFinish {
		return receipt.UsedIndex, nil
	}
	return 0, fmt.Errorf("%w: backup upload %d is not open: it was completed or cancelled, was idle for %v, or took longer than %v",
		ErrSetBack, s.Upload, wire.UploadIdle, wire.UploadLife)
}

// executeFinish decodes a step. If that finishes the open upload, it replaces the state.
func (a *applier) executeFinish(b raft.Block, i raft.Index, body []byte) (s wire.SetBack, err error) {
	defer guard(func() string { return "set back" }, &err) // so that the entry's caller is answered
	if s, err = wire.DecodeSetBack(body); err != nil {
		return s, err
	}
	if s.Op > wire.SetBackCancel {
		return s, fmt.Errorf("%w: set_back step %s is not valid in a log entry", ErrMalformed, s.Op)
	}
	u := a.upload.Upload
	if s.Op != wire.SetBackFinish || s.Upload != u.ID || s.Hash != u.Hash || u.Bytes == 0 {
		return s, nil
	}
	if err := a.flush(); err != nil {
		return s, err
	}
	if !a.upload.pin.hold(a.index) {
		return s, errSuperseded
	}
	defer a.upload.pin.release()
	if _, err := io.Copy(io.Discard, a.upload.reader(a.index)); err != nil {
		return s, err
	}
	state := bufio.NewReaderSize(a.upload.reader(a.index), snapshotBufferBytes)
	if _, _, err := readStateRecords(state); err != nil {
		return s, err
	}
	return s, a.exclusively(func() error {
		a.took(b, i)
		receipt := []sessionImage{{Session: wire.Session{ID: u.ID, Floor: 1, UsedIndex: uint64(i), UsedTime: a.time}}}
		if err := a.restoreMachine(state, i, recordsOf(a.at(), receipt)); err != nil {
			return err
		}
		a.changes.records = nil // they were about the records that have just been replaced
		a.sessions.restore(receipt)
		a.setUpload(wire.Upload{})
		a.upload.finished.Store(uint64(i))
		a.came()
		return nil
	})
}

// exclusively replaces the machine's state while no query runs. After a failure, no query runs any more.
func (a *applier) exclusively(replace func() error) (err error) {
	a.gate.Lock()
	defer a.gate.Unlock()
	defer func() { a.broken = err }()
	defer guard(func() string { return "restore" }, &err)
	return replace()
}

// restoreMachine replaces the machine's state. index and records are for a durable one.
func (a *applier) restoreMachine(state io.Reader, index raft.Index, records []statemachine.Record) error {
	if a.durable != nil {
		return a.durable.RestoreDurable(state, uint64(index), records)
	}
	return a.machine.Restore(state)
}

func (a *applier) setUpload(u wire.Upload) {
	a.upload.Upload = u
	a.upload.open.Store(u.ID)
}

// changeUpload is setUpload for a change that a durable machine has to store.
func (a *applier) changeUpload(u wire.Upload) {
	a.setUpload(u)
	switch {
	case a.durable == nil:
	case u.ID == 0:
		a.changes.put([]byte{keyUpload}, nil)
	default:
		a.changes.put([]byte{keyUpload}, wire.AppendUpload(nil, u))
	}
}

// due returns the cluster time at which the open upload is closed.
func (u *upload) due() int64 {
	return min(u.Time+int64(wire.UploadIdle), u.Began+int64(wire.UploadLife))
}

// takeUploadRecords takes the records of a set-back out of those of a durable machine.
func takeUploadRecords(all []statemachine.Record) (rest []statemachine.Record, u wire.Upload, trial bool, err error) {
	for _, r := range all {
		switch string(r.Key) {
		case string(keyTrial):
			trial = true
		case string(keyUpload):
			u, err = wire.DecodeUpload(r.Value)
		default:
			rest = append(rest, r)
		}
	}
	return rest, u, trial, err
}
