package server_test

import (
	"errors"
	"io/fs"
	"os"
	"path/filepath"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock/internal/wire"
	"github.com/oarlock/oarlock/persistentlog"
	"github.com/oarlock/oarlock/raft"
	"github.com/oarlock/oarlock/server"
)

// requestSnapshot asks for a snapshot as a client does, and returns its index.
func (m *member) requestSnapshot() (raft.Index, error) {
	raw, err := awaitOutcome(func(done server.Completion) { m.server.SubmitSnapshot(group, done) })
	if err != nil {
		return 0, err
	}
	var taken wire.ClientSnapshot
	return raft.Index(taken.Index), wire.DecodeClientValue(raw, &taken)
}

func TestSubmitSnapshotReturnsTheIndexOrTheFailure(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		c := newCluster(t, 1).start()
		c.propose("a")
		m := c.members[0]
		l := ledgerOf(m.machine)
		fail := func(why error) {
			l.mu.Lock()
			defer l.mu.Unlock()
			l.snapshotErr = why
		}
		fail(errors.New("not now"))
		_, err := m.requestSnapshot()
		require.ErrorIs(t, err, server.ErrSnapshot)
		require.ErrorContains(t, err, "not now")
		fail(nil)
		index, err := m.requestSnapshot()
		require.NoError(t, err)
		require.Equal(t, m.snapshotIndexes()[0], index)
		require.NoError(t, filepath.WalkDir(m.dir, func(path string, entry fs.DirEntry, err error) error {
			if err != nil || !entry.Type().IsRegular() {
				return err
			}
			info, err := entry.Info()
			if err != nil || info.Size() == 0 {
				return err
			}
			return os.WriteFile(path, make([]byte, info.Size()), 0o600)
		}))
		_, err = m.requestSnapshot()
		require.ErrorIs(t, err, server.ErrSnapshot)
		require.ErrorIs(t, err, persistentlog.ErrDamaged)
		require.NotContains(t, err.Error(), "nothing was executed")
	})
}
