package levels

import (
	"bytes"
	"errors"
	"io"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock"
	"github.com/oarlock/oarlock/internal/apply"
	"github.com/oarlock/oarlock/internal/wire"
	"github.com/oarlock/oarlock/persistentlog"
	"github.com/oarlock/oarlock/raft"
)

// A replica is an Applier without a server, which executes the entries that the test gives it.
type replica struct {
	t       *testing.T
	applier *apply.Applier
	machine oarlock.StateMachine
	file    oneFile
	last    raft.SnapshotMeta // the position of the last entry
	seen    sight
}

// oneFile is a store in which every snapshot has the same bytes.
type oneFile struct {
	persistentlog.Snapshots
	content []byte
}

func (f *oneFile) Open(raft.SnapshotMeta, int64) (io.ReadCloser, error) {
	return io.NopCloser(bytes.NewReader(f.content)), nil
}

func startReplica(t *testing.T, h host) *replica {
	r := &replica{t: t}
	r.machine = h.newMachine(newDepotModel(func(s sight) { r.seen = s }).New)
	r.applier = apply.New(t.Context(), apply.Config{Group: 1, Machine: r.machine, Snapshots: &r.file})
	require.NoError(t, r.applier.Program().AnnounceEmpty())
	return r
}

func (r *replica) execute(kind raft.Kind, time int64, body []byte) {
	meta := raft.BlockMeta{Group: 1, First: r.last.Index + 1, Count: 1, Term: 1, Time: time, Kind: kind, Chain: r.last.Chain}
	b := raft.NewBlock(meta, raft.AppendEntry(make([]byte, raft.BlockHeaderSize), body))
	_, err := r.applier.Execute(&apply.Batch{From: b.First(), To: b.Next(), Blocks: []apply.ChainedBlock{{Block: b, ChainAfter: b.ChainAfter()}}})
	require.NoError(r.t, err)
	r.last = raft.SnapshotMeta{Group: 1, Index: b.First(), Term: 1, Time: time, Chain: b.ChainAfter()}
}

// A saved is a snapshot in memory.
type saved struct {
	state []byte
	rules wire.Rules
	at    raft.SnapshotMeta
}

func snapshotOf(m oarlock.StateMachine) ([]byte, error) {
	snapshot, err := m.Snapshot()
	if err != nil {
		return nil, err
	}
	var state bytes.Buffer
	_, err = snapshot.WriteTo(&state)
	return state.Bytes(), errors.Join(err, snapshot.Close())
}

func (r *replica) save() saved {
	image, err := r.applier.Capture()
	require.NoError(r.t, err)
	var stream bytes.Buffer
	require.NoError(r.t, errors.Join(image.Write(r.t.Context(), &stream), image.Close()))
	_, _, err = apply.ReadHeader(&stream)
	require.NoError(r.t, err)
	return saved{stream.Bytes(), r.applier.Rules(), r.last}
}

func (r *replica) restore(s saved) {
	var stream bytes.Buffer
	header := wire.Applied{Index: uint64(s.at.Index), Term: uint64(s.at.Term), Time: s.at.Time, Chain: s.at.Chain, Rules: s.rules}
	header.Membership = wire.AppendMembership(nil, raft.Membership{Voters: []raft.Member{{ID: 1}}})
	require.NoError(r.t, apply.WriteHeader(&stream, header, nil))
	r.file.content, r.last = append(stream.Bytes(), s.state...), s.at
	require.NoError(r.t, r.applier.Restore(s.at))
}

// rollBack makes the calls of a rollback: it restores an earlier state, and takes it to the active rules.
func (r *replica) rollBack(s saved) {
	active := r.applier.Rules()
	r.restore(saved{s.state, s.rules, r.last})
	if active.Finalized() {
		r.execute(raft.KindUpgrade, r.last.Time, wire.AppendRules(nil, active))
	}
}
