package server_test

import (
	"bytes"
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock/client"
	"github.com/oarlock/oarlock/internal/slowtest"
	"github.com/oarlock/oarlock/internal/testcluster"
	"github.com/oarlock/oarlock/raft"
	"github.com/oarlock/oarlock/server"
)

// limitsCluster is a cluster whose members state their own limits.
type limitsCluster struct {
	*cluster
	stated map[raft.ServerID]raft.GroupLimits
}

func statingLimits(stated map[raft.ServerID]raft.GroupLimits) func(*cluster) {
	return func(c *cluster) {
		c.options = func(o *server.Options) {
			identity, err := o.Log.Identity()
			require.NoError(c.t, err)
			o.Group.Limits = stated[identity.Server]
		}
	}
}

func startLimitsCluster(t *testing.T, first raft.GroupLimits, kind func(*cluster)) limitsCluster {
	stated := map[raft.ServerID]raft.GroupLimits{1: first, 2: first, 3: first}
	c := limitsCluster{newCluster(t, 3, kind, statingLimits(stated)).start(), stated}
	c.settle()
	return c
}

// settle lets the virtual time pass in which a leader is elected, and acts on its members' reports.
func (c limitsCluster) settle() {
	c.leader()
	time.Sleep(3 * time.Second)
}

func (c limitsCluster) restart(m *member, stated raft.GroupLimits) {
	m.stop()
	c.stated[m.id] = stated
	m.start()
	c.settle()
}

func (c limitsCluster) act(action server.UpgradeAction) {
	_, err := c.leader().server.Upgrade(c.t.Context(), group, action)
	require.NoError(c.t, err)
	c.settle()
}

func limitNotes(m *member) string {
	notes := slices.DeleteFunc(m.server.Status().Notes, func(note string) bool { return !strings.HasPrefix(note, "limits.") })
	return strings.Join(notes, "\n")
}

// resultFits proposes a command with a result of the given size, and reports whether the result has arrived.
func (c *cluster) resultFits(p server.Proposal) bool {
	_, err := c.leader().server.ProposeIn(c.t.Context(), p)
	if errors.Is(err, server.ErrResultTooLarge) {
		return false
	}
	require.NoError(c.t, err)
	return true
}

func (c *cluster) requireResultLimit(limit uint32) {
	c.t.Helper()
	require.True(c.t, c.resultFits(sessionProposal(0, 0, 0, fmt.Sprint("large ", limit))), "the limit is below %d", limit)
	require.False(c.t, c.resultFits(sessionProposal(0, 0, 0, fmt.Sprint("large ", limit+1))), "the limit is above %d", limit)
}

func TestStatusSaysWhatARaisedLimitWaitsFor(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		low, high := raft.GroupLimits{ResultBytesMax: 1 << 10}, raft.GroupLimits{ResultBytesMax: 3 << 10}
		c := startLimitsCluster(t, low, withBatchLedgers)
		c.act(server.UpgradeHold)
		c.restart(c.members[0], high)
		require.Equal(t, "limits.result_bytes_max is still 1 KiB, and its rise to 3 KiB waits for servers 2, 3 to restart with that "+
			"setting, and for the end of the hold (`oarlock upgrade release`)", limitNotes(c.leader()))
		c.restart(c.members[1], high)
		c.restart(c.members[2], high)
		c.members[2].stop()
		c.settle()
		c.act(server.UpgradeRelease)
		require.Contains(t, limitNotes(c.leader()), "waits for server 3 to respond")
		c.requireResultLimit(low.ResultBytesMax)

		c.members[2].start()
		c.settle()
		c.requireResultLimit(high.ResultBytesMax)
		c.restart(c.members[0], low)
		c.restart(c.members[1], raft.GroupLimits{})
		require.Contains(t, limitNotes(c.members[0]), "is 1 KiB in this server's settings, but a limit cannot be lowered")
		require.Empty(t, limitNotes(c.members[1])+limitNotes(c.members[2]))
		c.requireResultLimit(high.ResultBytesMax)
	})
}

func TestRaisedSessionLimitsApplyToOpenSessions(t *testing.T) {
	forEachMachineKind(t, func(t *testing.T, kind func(*cluster)) {
		c := startLimitsCluster(t, raft.GroupLimits{SessionsMax: 1, SessionResultsMax: 2, SessionResultBytes: 10, SessionExpiryNanos: int64(time.Minute)}, kind)
		session, err := c.leader().server.OpenSession(t.Context(), group)
		require.NoError(t, err)
		require.True(t, c.resultFits(sessionProposal(session, 1, 1, "large 20")))
		_, err = c.leader().server.ProposeIn(t.Context(), sessionProposal(session, 2, 1, "next"))
		require.ErrorIs(t, err, server.ErrBusy)

		for _, m := range c.members {
			c.restart(m, raft.GroupLimits{SessionsMax: 2, SessionResultsMax: 4, SessionResultBytes: 100, SessionExpiryNanos: int64(time.Hour)})
		}
		_, err = c.leader().server.OpenSession(t.Context(), group)
		require.NoError(t, err)
		time.Sleep(2 * time.Minute)
		require.True(t, c.resultFits(sessionProposal(session, 4, 1, "beyond each old limit")))
	})
}

func TestWitnessDoesNotKeepALimitFromRising(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		stated := map[raft.ServerID]raft.GroupLimits{1: {ResultBytesMax: 1000}}
		witnessed := newWitnessCluster(t, 3, statingLimits(stated))
		witnessed.startThree()
		c := limitsCluster{witnessed.cluster, stated}
		c.restart(c.members[0], raft.GroupLimits{ResultBytesMax: 3000})
		c.requireResultLimit(1000)
		c.restart(c.members[1], raft.GroupLimits{ResultBytesMax: 2000})
		c.requireResultLimit(2000)
	})
}

// limitsRun is one run of the random test. Its oracle is the rule of the manual.
type limitsRun struct {
	limitsCluster
	random  *rand.Rand
	kind    func(*cluster)
	limit   uint32 // the expected limit of results
	held    bool
	session uint64
	sent    []sentCommand // the commands of that session
	backup  []byte        // the last backup, with history
}

// A sentCommand must have the same outcome whenever it is retried, on each server that has replayed it.
type sentCommand struct {
	proposal server.Proposal
	fits     bool
}

func (r *limitsRun) followRule() {
	lowest := min(r.stated[1].ResultBytesMax, r.stated[2].ResultBytesMax, r.stated[3].ResultBytesMax)
	if !r.held {
		r.limit = max(r.limit, lowest)
	}
}

func (r *limitsRun) step() {
	t, m := r.t, r.members[r.random.IntN(3)]
	switch choice := r.random.IntN(12); {
	case choice < 4: // A rollout, which may leave out a member, or give it no value or another one.
		for _, m := range r.members {
			values := []uint32{0, r.limit - 10, r.limit + 200, r.limit + 100, r.limit + 100, r.limit + 100, r.limit + 100, r.limit + 100}
			r.restart(m, raft.GroupLimits{ResultBytesMax: values[r.random.IntN(len(values))]})
			r.followRule()
		}
	case choice < 6:
		m.crash(r.random.Uint64())
		m.start()
	case choice < 8:
		require.NoError(t, m.server.TakeSnapshot(t.Context(), group))
	case choice == 8 || r.held:
		r.held = !r.held
		r.act(map[bool]server.UpgradeAction{true: server.UpgradeHold, false: server.UpgradeRelease}[r.held])
		r.followRule()
	case choice == 9 && r.backup != nil:
		r.rollBack()
	default:
		r.checkRestore(m)
	}
	r.settle()
}

// checkRestore restores a backup with history. The new cluster has the group's limit, and then its own higher one.
func (r *limitsRun) checkRestore(m *member) {
	r.backup = m.takeBackup(true)
	stated := r.limit - 50 + r.random.Uint32N(100)
	restored := limitsCluster{cluster: restoreCluster(r.t, r.backup, 0, r.kind, statingLimits(map[raft.ServerID]raft.GroupLimits{1: {ResultBytesMax: stated}}))}
	restored.settle()
	restored.requireResultLimit(max(r.limit, stated))
	restored.members[0].stop()
}

// rollBack returns to the last backup, which keeps the limit and ends the sessions.
func (r *limitsRun) rollBack() {
	info, _ := openBackupState(r.t, r.backup)
	var replayed bytes.Buffer
	info, err := server.Replay(bytes.NewReader(r.backup), info.Last, new(ledger), &replayed)
	require.NoError(r.t, err)
	admin := r.newClient()
	_, err = admin.Rollback(r.t.Context(), info, &replayed, client.RollbackOptions{})
	require.NoError(r.t, errors.Join(err, admin.Close()))
	r.session, r.sent = 0, nil
}

func (r *limitsRun) check() {
	t := r.t
	if to := r.members[r.random.IntN(3)]; to != r.leader() {
		require.NoError(t, r.leader().server.TransferLeadership(t.Context(), group, to.id))
		r.settle()
	}
	if r.session == 0 {
		var err error
		r.session, err = r.leader().server.OpenSession(t.Context(), group)
		require.NoError(t, err)
	}
	for _, size := range []uint32{r.limit, r.limit + 1} {
		r.sent = append(r.sent, sentCommand{sessionProposal(r.session, uint64(len(r.sent)+1), 1, fmt.Sprint("large ", size)), size == r.limit})
	}
	for _, c := range r.sent {
		require.Equal(t, c.fits, r.resultFits(c.proposal), "%s, now that the limit is %d", c.proposal.Command, r.limit)
	}
	highest := max(r.stated[1].ResultBytesMax, r.stated[2].ResultBytesMax, r.stated[3].ResultBytesMax)
	for _, m := range r.members {
		stated, notes := r.stated[m.id].ResultBytesMax, limitNotes(m)
		require.Equal(t, stated != 0 && stated < r.limit, strings.Contains(notes, "cannot be lowered"), notes)
		require.Equal(t, m == r.leader() && highest > r.limit, strings.Contains(notes, "waits for"), notes)
	}
}

func TestLimitRisesOnlyWhenAllMembersStateItAndOldEntriesKeepTheirOutcomes(t *testing.T) {
	slowtest.Mark(t)
	seed := testcluster.Seed(t)
	forEachMachineKind(t, func(t *testing.T, kind func(*cluster)) {
		const first = 1000
		r := limitsRun{
			limitsCluster: startLimitsCluster(t, raft.GroupLimits{ResultBytesMax: first}, kind),
			random:        rand.New(rand.NewPCG(seed, uint64(len(t.Name())))), kind: kind, limit: first,
		}
		for step := 0; step < 25 || r.limit == first && step < 100; step++ {
			r.step()
			r.check()
		}
		r.awaitSameState()
	})
}
