package revocation

import (
	"fmt"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock/persistentlog"
	"github.com/oarlock/oarlock/raft"
	"github.com/oarlock/oarlock/transport"
)

// disk holds one record.
type disk struct {
	persistentlog.Records
	value             []byte
	isDamaged, isFull bool
}

func (d *disk) ReadRecord(raft.GroupID, string) ([]byte, error) {
	switch {
	case d.isDamaged:
		return nil, persistentlog.ErrDamaged
	case d.value == nil:
		return nil, persistentlog.ErrNoRecord
	}
	return d.value, nil
}

func (d *disk) WriteRecord(_ raft.GroupID, _ string, value []byte) error {
	if d.isFull {
		return persistentlog.ErrNoSpace
	}
	d.value, d.isDamaged = value, false
	return nil
}

var someTime = time.Unix(2e9, 0)

func open(t *testing.T, d *disk, lines map[string]int) *Keeper {
	k, err := Open(d, 130)
	require.NoError(t, err)
	require.NoError(t, k.ReadLines(someTime, lines, WrittenWhileStopped))
	return k
}

func TestEncodedListNeverChanges(t *testing.T) {
	list := List{"b": {Revoked: 2, Lifted: 1, Lines: 3}, "a": {Revoked: 1}}
	const upper = "cf00000000000000"
	const want = "9294a161" + upper + "01" + upper + "00" + upper + "00" + "94a162" + upper + "02" + upper + "01" + upper + "03"
	require.Equal(t, want, fmt.Sprintf("%x", list.Encode()))
	decoded, err := Decode(list.Encode())
	require.NoError(t, err)
	require.Equal(t, list, decoded)
	_, err = Decode(list.Encode()[:9])
	require.Error(t, err)
}

func TestLiftOutlastsOldLinesButNoNewOne(t *testing.T) {
	d, lines := new(disk), map[string]int{"app": 1}
	k := open(t, d, lines)
	k.Lift([]string{"app", "unknown"})
	require.NoError(t, k.Save())
	require.Empty(t, open(t, d, lines).View().List.Revoked(), "a restart")
	require.Equal(t, []string{"app"}, open(t, d, map[string]int{"app": 2}).View().List.Revoked(), "a line for a stopped server")

	restored := new(disk)
	require.NoError(t, Restore(restored, k.View().Encoded))
	require.Empty(t, open(t, restored, lines).View().List.Revoked(), "a restore")
	require.Equal(t, []string{"app"}, open(t, restored, map[string]int{"app": 2}).View().List.Revoked(), "a line after the backup")
	require.NoError(t, open(t, restored, nil).Save())
	require.Equal(t, []string{"app"}, open(t, restored, lines).View().List.Revoked(), "a line after the restore")

	require.NoError(t, k.ReadLines(someTime, nil, WrittenNow))
	require.NoError(t, k.ReadLines(someTime, lines, WrittenNow))
	require.Empty(t, k.View().List.Revoked(), "a file that was empty for a moment")
	k.ForgetLines(nil, func(string) bool { return false })
	require.NoError(t, k.ReadLines(someTime, lines, WrittenNow))
	require.Equal(t, []string{"app"}, k.View().List.Revoked(), "a line that was deleted and added again")
}

func TestVanishedNameIsReportedUntilTheOperatorDecides(t *testing.T) {
	d := new(disk)
	k := open(t, d, map[string]int{"a": 1, "b": 1, "server": 1})
	k.ForgetLines(nil, func(name string) bool { return name == "server" })
	require.NoError(t, k.Save())
	k = open(t, d, nil)
	require.Equal(t, []string{"a", "b"}, k.Vanished())
	require.NoError(t, k.Revoke(someTime, []string{"a"}))
	require.Equal(t, []string{"b"}, k.Vanished())
	k.Lift([]string{"b"})
	require.Empty(t, k.Vanished())
}

func TestFullListRefusesNewNamesButNoMerge(t *testing.T) {
	k := open(t, new(disk), nil)
	require.ErrorIs(t, k.Revoke(someTime, []string{"a", "b", "c", "d", "e"}), ErrFull)
	require.Empty(t, k.View().List)
	require.ErrorIs(t, k.ReadLines(someTime, map[string]int{"a": 1, "b": 1, "c": 1, "d": 1, "e": 1}, WrittenNow), ErrFull)
	k.Merge(List{"f": {Revoked: 1}}, true)
	require.NoError(t, k.Revoke(someTime, []string{"a"}))
	require.Equal(t, []string{"a", "b", "c", "d", "f"}, k.View().List.Revoked())
}

func TestFailedSaveIsRepeatedAndDamageOutlastsARestart(t *testing.T) {
	d := &disk{isFull: true}
	k := open(t, d, map[string]int{"a": 1})
	require.ErrorIs(t, k.Save(), persistentlog.ErrNoSpace)
	d.isFull = false
	require.NoError(t, k.Save())
	require.Equal(t, []string{"a"}, open(t, d, nil).View().List.Revoked())

	d.isDamaged = true
	k = open(t, d, map[string]int{"b": 1})
	k.Merge(nil, false)
	require.NoError(t, k.Save())
	require.ErrorIs(t, open(t, d, nil).View().Damage, persistentlog.ErrDamaged)
	restored := new(disk)
	require.NoError(t, Restore(restored, k.View().ForBackup()))
	require.ErrorIs(t, open(t, restored, nil).View().Damage, persistentlog.ErrDamaged)
	require.Equal(t, []string{"b"}, open(t, restored, nil).View().List.Revoked())
	require.NoError(t, k.Revoke(someTime, []string{"a"}))
	require.NoError(t, k.Save())
	require.NoError(t, open(t, d, nil).View().Damage)
}

func TestPeerThatNeverAnswersDelaysClientsOnce(t *testing.T) {
	e, now := NewExchange(open(t, new(disk), nil)), someTime
	links := []transport.PeerStatus{{ID: 2, Connected: true}, {ID: 3, Error: "refused"}}
	var held time.Duration
	asked := 0
	for range time.Minute / tick {
		e.NoteMessage(now, &raft.Message{Type: raft.MessageHeartbeatRequest, From: 2})
		asks, _ := e.Plan(now, links)
		if e.Hold() != nil {
			held += tick
		}
		asked, now = asked+len(asks), now.Add(tick)
	}
	require.Equal(t, holdMax, held)
	require.Less(t, asked, 15)
}
