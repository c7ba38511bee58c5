package server_test

// These tests cover the rules below level 4 (design/upgrades.md#below-level-4). They imitate the record and the reports of 0.11.0.

import (
	"encoding/json"
	"fmt"
	"maps"
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock/internal/apply"
	"github.com/oarlock/oarlock/internal/wire"
	"github.com/oarlock/oarlock/persistentlog"
	"github.com/oarlock/oarlock/raft"
	"github.com/oarlock/oarlock/server"
	"github.com/oarlock/oarlock/transport"
)

const (
	levelBeforeSeals = wire.LevelSeals - 1
	oldRecordName    = "check_hashes"
)

// oldRecord has fields of the record of 0.11.0, under their stored names.
type oldRecord = map[string]any

// storeOldRecord writes the record that 0.11.0 would have after a check of an idle till, with further fields.
func (m *member) storeOldRecord(further oldRecord) []byte {
	return m.storeOldRecordIn(m.files, group, further)
}

func (m *member) storeOldRecordIn(records persistentlog.Records, id raft.GroupID, further oldRecord) []byte {
	t := m.cluster.t
	identity, err := m.log.Identity()
	require.NoError(t, err)
	answer, err := m.server.Query(t.Context(), id, nil)
	require.NoError(t, err)
	var state tillState
	require.NoError(t, json.Unmarshal(answer, &state))
	status := m.statusOf(id)
	hash := oldRecord{
		"index": status.Applied, "build": status.Checks.Build, "declared": true, "state": state.hash(), "plain": state.hash(),
		"fields": map[string]int{"sales": state.Sales},
	}
	record := oldRecord{"store": identity.Store, "build": status.Checks.Build, "hashes": []oldRecord{hash}}
	maps.Copy(record, further)
	encoded, err := wire.EncodeClientValue(record)
	require.NoError(t, err)
	require.NoError(t, records.WriteRecord(id, oldRecordName, encoded))
	const emptyMap = 0x80
	require.NoError(t, records.WriteRecord(id, "seals", []byte{emptyMap})) // 0.11.0 has no such record.
	return encoded
}

// oldReports makes the reports of the servers that run an old till look like those of 0.11.0, which do not say how sure a replica is.
type oldReports struct {
	transport.Transport
	t *testing.T
}

func (o oldReports) Send(messages []raft.Message) {
	const topicCheck = 8
	messages = slices.Clone(messages)
	age := func(report *wire.CheckReport) {
		if report.Build == oldTill.build() || report.Build == faultyOldTill.build() {
			report.Sure = 0
		}
	}
	for i, m := range messages {
		if m.Type != raft.MessageNotice || m.Notice[0] != topicCheck {
			continue
		}
		var notice wire.CheckNotice
		assert.NoError(o.t, wire.DecodeClientValue(m.Notice[1:], &notice))
		if notice.Reply != nil && notice.Reply.Report != nil {
			age(notice.Reply.Report)
		}
		for k := 0; notice.Request != nil && k < len(notice.Request.Reports); k++ {
			age(&notice.Request.Reports[k])
		}
		body, err := wire.EncodeClientValue(notice)
		assert.NoError(o.t, err)
		messages[i].Notice = append([]byte{topicCheck}, body...)
	}
	o.Transport.Send(messages)
}

var (
	oldTill       = tillProgram{isPlain: true, levelMax: levelBeforeSeals}
	faultyOldTill = tillProgram{isPlain: true, levelMax: levelBeforeSeals, surcharge: 1}
	correctTill   = tillProgram{isPlain: true}
	faultyTill    = tillProgram{isPlain: true, surcharge: 1}
)

// startOldTills starts a held cluster of oldTill, with some sales.
func startOldTills(t *testing.T, n int) *tills {
	c := startTillsOf(t, n, oldTill, func(o *server.Options) { o.Transport = oldReports{o.Transport, t} })
	c.mustUpgrade(server.UpgradeHold)
	time.Sleep(time.Second)
	return c
}

// replace is like restart, but needs no leader that serves.
func (c *tills) replace(m *member, program tillProgram) {
	m.stopBy(byKill)
	c.programs[m.id] = program
	m.start()
	time.Sleep(15 * time.Second)
}

func (m *member) requireStopped(text string) {
	t := m.cluster.t
	t.Helper()
	require.Contains(t, m.checks().ReplayDiffers, text)
	_, err := m.server.Query(t.Context(), group, nil)
	require.ErrorIs(t, err, server.ErrQuarantined)
}

func TestStoredHashOfTheLastReleaseStopsAFaultyProgram(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		c := startOldTills(t, 1)
		m := c.members[0]
		m.storeOldRecord(nil)
		for _, program := range []tillProgram{faultyTill, faultyTill, {isPlain: true, surcharge: 1, release: 2}} {
			c.replace(m, program)
			m.requireStopped("differently from the previous program")
		}
		c.replace(m, correctTill)
		c.requireAllSales(m)
		require.Empty(t, m.checks().ReplayUnchecked+m.problems())
		require.EqualValues(t, wire.LevelMax, c.mustUpgrade(server.UpgradeRelease).Level)
	})
}

func TestPeersOfTheLastReleaseStopAFaultyProgram(t *testing.T) {
	for _, size := range []int{2, 3} {
		inBubble(t, func(t *testing.T) {
			c := startOldTills(t, size)
			m := c.others(c.leader())[0]
			for range 2 {
				c.replace(m, faultyTill)
				m.requireStopped("differently from the previous program")
				c.sell(1)
			}
			for _, other := range c.others(m) {
				c.requireAllSales(other)
			}
			c.replace(m, correctTill)
			c.requireAllSales(m)
			require.Empty(t, m.checks().ReplayDiffers+m.checks().ReplayUnchecked)
		})
	}
}

func TestPeersOfThisReleaseStopNobodyBeforeTheSeals(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		c := startOldTills(t, 2)
		c.rollOut(byClose, correctTill)
		m := c.others(c.leader())[0]
		c.replace(m, faultyTill)
		c.sell(1)
		require.False(t, c.check(server.CheckNow).Agrees())
		require.Empty(t, m.checks().ReplayDiffers)
		c.mustUpgrade(server.UpgradeRelease)
		requireWaits(t, c.settled(), levelBeforeSeals, "have not agreed")
	})
}

func TestPeerOfTheLastReleaseThatChangesItsProgramStopsNobody(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		c := startOldTills(t, 3)
		for _, m := range c.members[:2] {
			c.replace(m, correctTill)
		}
		c.replace(c.members[2], faultyOldTill)
		c.sell(1)
		require.False(t, c.check(server.CheckNow).Agrees())
		for _, m := range c.members[:2] {
			require.Empty(t, m.checks().ReplayDiffers)
			c.requireAllSales(m)
		}
	})
}

// oldFindings returns a stop and a doubt of each kind, as 0.11.0 stores them for the entries up to last.
func oldFindings(last raft.Index, isProven bool) []oldRecord {
	difference := oldRecord{"first": 1, "last": last, "build": 7, "previous_build": oldTill.build(), "proven": isProven}
	return []oldRecord{
		{"difference": difference, "builds": []uint64{oldTill.build(), 7}, "hashes": nil},
		{"early_doubt": last, "early_differs": isProven, "hashes": nil},
	}
}

func TestFindingOfTheLastReleaseLastsUntilAnEqualReplayOrADismissal(t *testing.T) {
	for round := range 8 {
		kind, isProven, isDismissed := round%2, round/2%2 == 0, round/4 == 0
		t.Run(fmt.Sprintf("kind %d, proven %t, dismissed %t", kind, isProven, isDismissed), func(t *testing.T) {
			inBubble(t, func(t *testing.T) {
				c := startOldTills(t, 1)
				m := c.members[0]
				finding := oldFindings(m.status().Applied, isProven)[kind]
				if !isDismissed {
					delete(finding, "hashes")
				}
				m.storeOldRecord(finding)
				for release := range 2 {
					// Without a stored hash, nothing shows that even a correct program is right.
					program := tillProgram{isPlain: true, release: release}
					if !isDismissed {
						program.surcharge = 1
					}
					c.replace(m, program)
					if isProven {
						m.requireStopped("start the previous program")
					}
					require.NotEmpty(t, m.checks().ReplayDiffers)
				}
				if isDismissed {
					_, err := m.server.Check(t.Context(), group, server.CheckDismiss)
					require.NoError(t, err)
					c.requireAllSales(m)
				}
				for range 2 {
					c.replace(m, correctTill)
					require.Empty(t, m.checks().ReplayDiffers)
					c.requireAllSales(m)
				}
				require.EqualValues(t, wire.LevelMax, c.mustUpgrade(server.UpgradeRelease).Level)
			})
		})
	}
}

// marksInLog returns the checks and seals in a server's log.
func (m *member) marksInLog() []apply.Mark {
	status := m.status()
	marks, err := apply.LastMarks(m.log, group, status.First, status.Next, 0)
	require.NoError(m.cluster.t, err)
	return marks
}

func TestHeldGroupWritesNeitherASealNorTheRecordOfTheLastRelease(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		c := startOldTills(t, 3)
		records := map[raft.ServerID][]byte{}
		for _, m := range c.members[:2] {
			records[m.id] = m.storeOldRecord(oldRecord{"lost_fields": "tips"})
		}
		for _, program := range []tillProgram{faultyTill, correctTill} {
			c.replace(c.members[0], program)
		}
		c.rollOut(byKill, correctTill)
		require.Contains(t, c.members[1].problems(), "this server has lost tips")
		for _, action := range []server.CheckAction{server.CheckNow, server.CheckDismiss} {
			c.sell(1)
			c.check(action)
		}
		c.rollOut(byClose, tillProgram{isPlain: true, release: 2})
		for _, m := range c.members {
			require.Empty(t, m.problems())
			require.EqualValues(t, 1, m.status().First)
			require.Empty(t, m.marksInLog())
			record, err := m.files.ReadRecord(group, oldRecordName)
			if records[m.id] == nil {
				require.ErrorIs(t, err, persistentlog.ErrNoRecord)
			} else {
				require.NoError(t, err)
				require.Equal(t, records[m.id], record)
			}
		}
		c.mustUpgrade(server.UpgradeRelease)
		c.sell(1)
		c.check(server.CheckNow)
		require.NotEmpty(t, c.leader().marksInLog())
	})
}
