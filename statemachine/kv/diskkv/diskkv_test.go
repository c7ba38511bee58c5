package diskkv

import (
	"bytes"
	"fmt"
	"math/rand/v2"
	"testing"

	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock/internal/testcluster"
	"github.com/oarlock/oarlock/statemachine"
	"github.com/oarlock/oarlock/statemachine/kv"
	"github.com/oarlock/oarlock/statemachine/pebblestate"
)

func randomKey(r *rand.Rand) []byte { return fmt.Appendf(nil, "%x", r.IntN(40))[r.IntN(2):] }

func randomValue(r *rand.Rand) []byte { return bytes.Repeat([]byte{'v'}, r.IntN(3)) }

func randomCommand(r *rand.Rand) []byte {
	key, value, ttl := randomKey(r), randomValue(r), r.Int64N(2)*r.Int64N(300)
	commands := [][]byte{
		kv.PutExpiring(key, value, ttl), kv.Append(key, value), kv.Delete(key), kv.CompareAndDelete(key, value),
		kv.CompareAndSetExpiring(key, nil, value, ttl), kv.CompareAndSetExpiring(key, randomValue(r), value, ttl), key,
	}
	return commands[r.IntN(len(commands))]
}

func snapshotOf(t *testing.T, m statemachine.StateMachine) []byte {
	t.Helper()
	snapshot, err := m.Snapshot()
	require.NoError(t, err)
	var b bytes.Buffer
	_, err = snapshot.WriteTo(&b)
	require.NoError(t, err)
	require.NoError(t, snapshot.Close())
	return b.Bytes()
}

func requireSameAnswers(t *testing.T, r *rand.Rand, want *kv.Machine, got *Machine) {
	t.Helper()
	for _, query := range [][]byte{
		kv.Get(randomKey(r)), kv.Scan(randomKey(r), randomKey(r), 1+r.IntN(9)), kv.Scan(nil, nil, 100),
		kv.Count(randomKey(r), randomKey(r)), kv.Count(nil, nil), kv.HashOf(), randomKey(r),
	} {
		wantAnswer, wantErr := want.Query(query)
		answer, err := got.Query(query)
		require.Equal(t, wantErr, err)
		require.Equal(t, wantAnswer, answer, "query % x", query)
	}
	wantDue, wantOK := want.NextDue()
	due, ok := got.NextDue()
	require.Equal(t, []any{wantDue, wantOK, want.StateHash()}, []any{due, ok, got.StateHash()})
}

func TestStoreOnDiskCannotBeToldFromTheStoreInMemory(t *testing.T) {
	seed := testcluster.Seed(t)
	r := rand.New(rand.NewPCG(seed, 0))
	options := pebblestate.Options{FS: vfs.NewMem()}
	memory := kv.New()
	disk, err := Open("state", options)
	require.NoError(t, err)
	var last statemachine.Entry
	for range 600 {
		last.Time += r.Int64N(20)
		if r.IntN(5) == 0 {
			memory.Expire(last.Index, last.Time)
			disk.Expire(last.Index, last.Time)
		}
		entries := make([]statemachine.Entry, r.IntN(6))
		for i := range entries {
			last = statemachine.Entry{Index: last.Index + 1, Time: last.Time + r.Int64N(5), Command: randomCommand(r)}
			entries[i] = last
		}
		want, got := make([][]byte, len(entries)), make([][]byte, len(entries))
		memory.ApplyBatch(entries, want)
		require.NoError(t, disk.ApplyDurable(entries, got, last.Index, func() []statemachine.Record { return nil }))
		require.Equal(t, want, got)

		switch r.IntN(40) {
		case 0:
			require.NoError(t, disk.Close())
			disk, err = Open("state", options)
			require.NoError(t, err)
		case 1:
			require.NoError(t, disk.RestoreDurable(bytes.NewReader(snapshotOf(t, memory)), last.Index, nil))
		case 2:
			require.Equal(t, snapshotOf(t, memory), snapshotOf(t, disk))
			require.NoError(t, memory.Restore(bytes.NewReader(snapshotOf(t, disk))))
		}
		requireSameAnswers(t, r, memory, disk)
	}
	require.NoError(t, disk.Close())
}
