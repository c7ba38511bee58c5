package node

import (
	"log/slog"
	"os"
	"path/filepath"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock/internal/node/datadir"
	"github.com/oarlock/oarlock/persistentlog/seglog"
	"github.com/oarlock/oarlock/raft"
	"github.com/oarlock/oarlock/statemachine"
)

// databaseAt is a stored state machine that has executed the log up to an index.
type databaseAt struct {
	statemachine.StateMachine
	statemachine.Durable
	index uint64
}

func (d databaseAt) Load() (uint64, []statemachine.Record, error) { return d.index, nil, nil }
func (databaseAt) Close() error                                   { return nil }

func TestEmptyLogProvesNothingAboutTheOtherParts(t *testing.T) {
	at := func(index uint64) Options {
		return Options{OpenMachine: func(string, *slog.Logger) (StoredMachine, error) { return databaseAt{index: index}, nil }}
	}
	for name, one := range map[string]struct {
		file    string
		options Options
		kept    bool
	}{
		"an empty database":              {"kv-state/table", at(0), false},
		"a database with data":           {"kv-state/table", at(7), true},
		"a database that cannot be read": {"kv-state/table", Options{}, true},
		"a snapshot":                     {"snapshots/0000000000000001/0000000000000005-1.snapshot", at(0), true},
		"a shard":                        {"shards/" + raft.StoreID{7}.String() + "/group/table", at(0), true},
	} {
		dir := datadir.Dir(t.TempDir())
		s := &Spec{
			Cluster: raft.ClusterID{1}, Self: Member{ID: 1, Dir: dir}, OpensState: true,
			Log:     LogSpec{Kind: LogSegments, Drivers: map[string]LogDriver{LogSegments: SegmentsDriver(seglog.Options{})}},
			Invalid: func(string, string, ...any) error { return os.ErrExist },
		}
		require.NoError(t, Format(s))
		require.NoError(t, os.MkdirAll(filepath.Dir(dir.Path(one.file)), 0o700))
		require.NoError(t, os.WriteFile(dir.Path(one.file), nil, 0o600))
		discarded, err := s.discardUnbootstrapped(one.options)
		require.NoError(t, err, name)
		require.True(t, discarded, name)
		require.NoFileExists(t, dir.IdentityFile(), name)
		if one.kept {
			require.FileExists(t, dir.Path(one.file), name)
			require.ErrorIs(t, s.refuseUsedDirectory(), os.ErrExist, name)
		} else {
			require.NoDirExists(t, dir.State(), name)
			require.NoError(t, s.refuseUsedDirectory(), name)
			require.NoError(t, Format(s), name)
		}
	}
}
