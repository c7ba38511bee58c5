package inspect

import (
	"bytes"
	"io"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock/backup"
	"github.com/oarlock/oarlock/client"
	"github.com/oarlock/oarlock/config"
	"github.com/oarlock/oarlock/internal/bubble"
	"github.com/oarlock/oarlock/internal/remote"
	"github.com/oarlock/oarlock/internal/wire"
	"github.com/oarlock/oarlock/raft"
	"github.com/oarlock/oarlock/server/servertest"
	"github.com/oarlock/oarlock/statemachine"
	"github.com/oarlock/oarlock/statemachine/kv"
	"github.com/oarlock/oarlock/transport/memnet"
)

// droppingMachine restores slowly, and claims to have dropped a field if the snapshot has the key "notes".
type droppingMachine struct {
	statemachine.StateMachine
	restoreTime time.Duration
	dropped     map[string]uint64
}

func (m *droppingMachine) Restore(from io.Reader) error {
	time.Sleep(m.restoreTime)
	snapshot, err := io.ReadAll(from)
	if err != nil {
		return err
	}
	m.dropped = nil
	if bytes.Contains(snapshot, []byte("notes")) {
		m.dropped = map[string]uint64{"state.Notes": 1}
	}
	return m.StateMachine.Restore(bytes.NewReader(snapshot))
}

func (*droppingMachine) Schema() []string                    { return []string{"state"} }
func (*droppingMachine) SetSchema(statemachine.Schema) error { return nil }
func (*droppingMachine) ChangeSchema([]string) error         { return nil }

func (m *droppingMachine) Inspect() statemachine.Inspection {
	return statemachine.Inspection{DroppedElements: m.dropped}
}

func TestCaughtUpServersReportOnlyTheLatestRollback(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		servers := servertest.Start(t, servertest.Options{Servers: 3, Machine: func(id raft.ServerID) statemachine.StateMachine {
			return &droppingMachine{StateMachine: kv.New(), restoreTime: time.Duration(id-1) * 100 * time.Millisecond}
		}})
		require.NoError(t, servers.Client().TransferLeadership(t.Context(), 1))
		c := Cluster{Config: config.Default(), Dialer: remote.Dialer{Dial: servers.Network().DialAddress}}
		for _, id := range servers.IDs() {
			c.Config.Members = append(c.Config.Members, config.Member{ID: id, Address: memnet.Address(id)})
		}
		var backups [2]bytes.Buffer // The index is the number of dropped fields.
		for i, key := range []string{"other", "notes"} {
			_, err := servers.Client().Propose(t.Context(), kv.Put([]byte(key), nil))
			require.NoError(t, err)
			_, err = servers.Client().Backup(t.Context(), &backups[i], client.BackupOptions{Server: 1})
			require.NoError(t, err)
		}
		for _, dropped := range []int{1, 0, 1} {
			file, err := backup.NewReader(bytes.NewReader(backups[dropped].Bytes()))
			require.NoError(t, err)
			_, err = servers.Client().Rollback(t.Context(), file.Info(), file, client.RollbackOptions{AcceptLoss: dropped > 0})
			require.NoError(t, err)
			answers := c.AskCaughtUp(raft.DefaultGroup, 2*time.Second)
			require.Len(t, answers, 3)
			for _, a := range answers {
				require.Len(t, a.Status.RestoreReports, dropped, "server %d", a.ID)
				for _, report := range a.Status.RestoreReports {
					require.Equal(t, wire.KindDroppedData, a.Status.Kinds.Of(report))
				}
			}
		}
	})
}
