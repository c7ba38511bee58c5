package compat

import (
	"encoding/json"
	"net"
	"os"
	"path/filepath"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock"
)

type firstBank struct {
	Books
	Bonus    int
	Deposits []struct{ Amount int }
}

func TestRecordBank(t *testing.T) {
	first := oarlock.NewModel(&firstBank{Books: Books{Limit: 1000}}, func(b *firstBank, _ oarlock.Entry, amount int) (grade, error) {
		b.Bonus, b.Deposits = b.Bonus+1, append(b.Deposits, struct{ Amount int }{amount})
		return b.add(amount)
	})
	pay, login, greet := newEcho(first, "pay", payment{net.IPv6loopback, 5}), newEcho(first, "login", secret("abc")), newEcho(first, "greet", "hello")
	commands := [][]byte{first.Encode(500), first.Encode(7)}
	if filepath.Base(*to) == "0.3.0" { // Later releases refuse to encode these commands.
		commands = append(commands, pay.Encode(payment{net.IPv6zero, 9}), login.Encode("secret"))
	}
	commands = append(commands, greet.Encode("hi"))
	for _, name := range []string{"bank-log", "bank-snapshot"} {
		dir := t.TempDir()
		// A new cluster would refuse this model. So the group begins at level 0, and its log has each rise.
		s := startBank(t, dir, first.New(), func(o oarlock.Options) (*oarlock.Node, error) {
			o.Cluster, o.Settings = name, settings{"log.segment_bytes": "1 MiB", "limits.session_expiry": "1000h", "testing.keep_level": "true"}
			return oarlock.Create(o)
		})
		require.NoError(t, s.Close())
		s = startBank(t, dir, first.New(), func(o oarlock.Options) (*oarlock.Node, error) {
			o.Settings = settings{"testing.keep_level": "false"}
			return oarlock.Start(o)
		})
		require.Eventually(t, func() bool {
			status, err := s.Upgrade(s.ctx, oarlock.UpgradeShow)
			return err == nil && status.Level == status.LevelMax
		}, time.Minute, 10*time.Millisecond)
		session, err := s.Server().OpenSession(s.ctx, 1)
		require.NoError(t, err)
		var calls []sessionCall
		run := func() {
			for _, command := range commands {
				calls = append(calls, s.execute(sessionCall{call: call{1, command}, Session: session, Sequence: uint64(len(calls) + 1)}))
			}
		}
		if run(); name == "bank-snapshot" {
			require.NoError(t, s.Server().TakeSnapshot(s.ctx, 1))
		}
		_, err = s.Upgrade(s.ctx, oarlock.UpgradeHold)
		require.NoError(t, err)
		require.NoError(t, s.Server().CloseNow()) // At level 2, a clean stop would take a snapshot.
		require.NoError(t, s.Close())
		s = startBank(t, dir, newBank(), oarlock.Start)
		run()
		_, err = s.BackupFile(s.ctx, filepath.Join(dir, "history.backup"), oarlock.BackupOptions{History: true})
		require.NoError(t, err)
		require.NoError(t, s.Close())
		writeZip(t, dir, filepath.Join(*to, name+".zip"))

		s, r := continueBank(t, dir, oarlock.Start, calls)
		r.RolledBack = s.rollBack(dir)
		text, err := json.MarshalIndent(r, "", "\t")
		require.NoError(t, err)
		require.NoError(t, os.WriteFile(filepath.Join(*to, name+".json"), append(text, '\n'), 0o644))
	}
}
