package main

import (
	"context"
	"encoding/json"
	"fmt"
	"net"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock/client"
	"github.com/oarlock/oarlock/config"
	"github.com/oarlock/oarlock/internal/slowtest"
	"github.com/oarlock/oarlock/raft"
)

// join formats a new member with an unused port, and starts it.
func (c *testCluster) join(id raft.ServerID) {
	c.t.Helper()
	oarlock(c.t, "join", c.path, formatID(id), "--address", fmt.Sprintf("127.0.0.1:%d", testPorts(c.t, 1))).succeeds(c.t)
	c.reloadConfig()
	c.start(id)
	c.awaitAnswer(id)
}

// reloadConfig reads the configuration file again, after a command has changed it.
func (c *testCluster) reloadConfig() {
	c.t.Helper()
	conf, err := config.Load(c.path)
	require.NoError(c.t, err)
	c.conf = conf
}

// awaitAnswer waits until a server answers a status request.
func (c *testCluster) awaitAnswer(id raft.ServerID) {
	c.t.Helper()
	eventually(c.t, fmt.Sprintf("server %d answers", id), func() error { _, err := c.group(id); return err })
}

// makeLeader transfers leadership to a server. It repeats the command, as its error advises, because a transfer is
// abandoned if the machine stalls for an election timeout.
func (c *testCluster) makeLeader(id raft.ServerID, flags ...string) {
	c.t.Helper()
	eventually(c.t, fmt.Sprintf("server %d is leader", id), func() error {
		if e := oarlock(c.t, append([]string{"leader", "transfer", c.path, formatID(id)}, flags...)...); e.code != 0 {
			return fmt.Errorf("exit status %d: %s", e.code, e.stderr)
		}
		return nil
	})
}

// listMembers returns the output of `member list --json`.
func (c *testCluster) listMembers() (table memberTable) {
	c.t.Helper()
	out := oarlock(c.t, "member", "list", c.path, "--json").succeeds(c.t)
	require.NoError(c.t, json.Unmarshal([]byte(out), &table))
	return table
}

// roles returns the role of each member. It fails the test if a membership change is in progress.
func (c *testCluster) roles() map[raft.ServerID]string {
	c.t.Helper()
	table := c.listMembers()
	require.Equal(c.t, "settled", table.Stage)
	roles := make(map[raft.ServerID]string)
	for _, m := range table.Members {
		roles[m.ID] = m.Role
	}
	return roles
}

func voters(ids ...raft.ServerID) map[raft.ServerID]string {
	roles := make(map[raft.ServerID]string)
	for _, id := range ids {
		roles[id] = "voter"
	}
	return roles
}

func TestClusterGrowsFromOneServerToThree(t *testing.T) {
	slowtest.Mark(t)
	t.Parallel()
	c := startedCluster(t, 1)
	p := ackedWrites{}
	c.write(c.connect(), p, "alone", 20, 100)
	c.join(2)
	require.Contains(t, oarlock(t, "status", c.path).succeeds(t), "not a member yet: run `oarlock member add` if its id is new, or `oarlock member replace` if")
	plan := oarlock(t, "member", "plan", c.path, "add", "2").succeeds(t)
	require.Contains(t, plan, "step 2: old and new majority: 2 of [1 2] and 1 of [1] must agree")
	require.Contains(t, plan, "after: one more failure would stop the cluster")
	require.Equal(t, voters(1), c.roles(), "a plan does nothing")
	oarlock(t, "member", "add", c.path, "2", "--learner").succeeds(t)
	require.Equal(t, map[raft.ServerID]string{1: "voter", 2: "learner"}, c.roles())
	oarlock(t, "member", "promote", c.path, "2").succeeds(t)
	c.join(3)
	oarlock(t, "member", "add", c.path, "3").succeeds(t)
	oarlock(t, "member", "add", c.path, "3").succeeds(t) // repeating the command succeeds and changes nothing
	oarlock(t, "member", "remove", c.path, "2", "promote", "3").fails(t, exitFailed, "promote server 3: it is already a voter; leave out this change")
	require.Contains(t, oarlock(t, "member", "remove", "--help").succeeds(t), "oarlock member remove cluster.toml 4 demote 3")
	require.Equal(t, voters(1, 2, 3), c.roles())
	c.nodes[1].kill()
	c.write(c.connect(), p, "without the first", 20, 100)
	c.requireKept(c.connect(), p)
	c.start(1)
	c.awaitCaughtUp(1, c.leader())
	for _, id := range []raft.ServerID{1, 2, 3} {
		c.nodes[id].kill()
	}
	for _, id := range []raft.ServerID{1, 2, 3} {
		c.start(id)
	}
	c.requireKept(c.connect(), p)
	require.Equal(t, voters(1, 2, 3), c.roles())
}

func TestServerWithALostDiskIsReplacedWithTheSameID(t *testing.T) {
	slowtest.Mark(t)
	t.Parallel()
	c := startedCluster(t, 3, slowElections)
	p := ackedWrites{}
	c.write(c.connect(), p, "before", 20, 100)
	lost := c.followers()[0]
	c.nodes[lost].kill()
	require.NoError(t, os.RemoveAll(c.dataDir(lost)))
	before := c.listMembers()
	out := oarlock(t, "join", c.path, formatID(lost)).succeeds(t)
	require.Contains(t, out, fmt.Sprintf("oarlock member replace %s %d", c.path, lost))
	c.start(lost)
	c.awaitAnswer(lost)
	taken := oarlock(t, "member", "add", c.path, formatID(lost))
	taken.fails(t, exitFailed, fmt.Sprintf("if the change is accepted, server %d receives the log", lost), "a member with this id already exists with a different store; if that store is lost, replace the member")
	oarlock(t, "member", "replace", c.path, formatID(lost)).succeeds(t)
	c.awaitCaughtUp(lost, c.leader())
	require.Equal(t, voters(1, 2, 3), c.roles())
	require.NotEqual(t, before.Members[lost-1].Store, c.listMembers().Members[lost-1].Store)
	oarlock(t, "leader", "transfer", c.path, formatID(lost)).succeeds(t)
	require.Equal(t, lost, c.leader())
	other := c.followers()[0]
	c.nodes[other].kill()
	c.write(c.connect(), p, "the new store counts", 20, 100)
	c.requireKept(c.connect(), p)
}

func TestReformattedInitialMemberCannotRejoinByItself(t *testing.T) {
	slowtest.Mark(t)
	t.Parallel()
	c := startedCluster(t, 3)
	lost := c.followers()[0]
	c.nodes[lost].kill()
	c.reformat(lost)
	c.start(lost)
	c.nodes[lost].awaitLog("unrecognized store")
	oarlock(t, "join", c.path, formatID(lost)).fails(t, exitFailed, "already formatted", "nothing was changed", "move the directory away")
}

func TestAllMembersCanBeReplacedByNewServers(t *testing.T) {
	slowtest.Mark(t)
	t.Parallel()
	c := startedCluster(t, 3)
	p := ackedWrites{}
	c.write(c.connect(), p, "at home", 20, 100)
	for _, id := range []raft.ServerID{4, 5, 6} {
		c.join(id)
	}
	oarlock(t, "member", "add", c.path, "4", "5", "6").succeeds(t)
	require.Equal(t, voters(1, 2, 3, 4, 5, 6), c.roles())
	oarlock(t, "member", "remove", c.path, "1", "2", "3").succeeds(t)
	require.Equal(t, voters(4, 5, 6), c.roles())
	for _, id := range []raft.ServerID{1, 2, 3} {
		eventually(t, fmt.Sprintf("server %d knows that it was removed", id), func() error {
			if notes, _ := c.statusNotes(); notes[formatID(id)] != fmt.Sprintf("server %d was removed from the group; if it is in no other group, stop it, and keep its data directory until the data is no longer needed", id) {
				return fmt.Errorf("notes: %v", notes)
			}
			return nil
		})
	}
	for _, id := range []raft.ServerID{1, 2, 3} {
		c.nodes[id].awaitLog(fmt.Sprintf("msg=removed component=server server=%d", id))
		c.nodes[id].awaitLog(fmt.Sprintf("server %d was removed from the group; if it is in no other group, stop it, and keep its data directory", id))
		code := c.nodes[id].terminate()
		require.Zero(t, code)
	}
	c.write(c.connect(), p, "elsewhere", 20, 100)
	c.requireKept(c.connect(), p)
}

func TestServerMovesToAnotherAddress(t *testing.T) {
	slowtest.Mark(t)
	t.Parallel()
	c := startedCluster(t, 3, slowElections)
	p := ackedWrites{}
	c.write(c.connect(), p, "before", 10, 100)
	moved := c.followers()[0]
	code := c.nodes[moved].terminate()
	require.Zero(t, code)
	address := fmt.Sprintf("127.0.0.1:%d", testPorts(t, 1))
	old := c.path
	for i := range c.conf.Members {
		if c.conf.Members[i].ID == moved {
			c.conf.Members[i].Address = address
		}
	}
	c.path = filepath.Join(filepath.Dir(old), "moved.toml")
	require.NoError(t, c.conf.Write(c.path))
	c.start(moved)
	c.awaitAnswer(moved)
	oarlock(t, "member", "address", c.path, formatID(moved), address).succeeds(t)
	require.Equal(t, address, c.listMembers().Members[moved-1].Address)
	c.awaitCaughtUp(moved, c.leader())
	oarlock(t, "leader", "transfer", c.path, formatID(moved)).succeeds(t)
	c.write(c.connect(), p, "after", 10, 100)
	c.requireKept(c.connect(), p)
}

func TestAddingAnUnreachableServerKeepsTheOldMembers(t *testing.T) {
	slowtest.Mark(t)
	t.Parallel()
	c := startedCluster(t, 1, func(conf *config.Config) { conf.Timing.JoinTimeout = 2 * time.Second })
	address := fmt.Sprintf("127.0.0.1:%d", testPorts(t, 1))
	oarlock(t, "join", c.path, "2", "--address", address).succeeds(t)
	oarlock(t, "member", "add", c.path, "2").fails(t, exitFailed, "server 2 does not answer at "+address, "oarlock node "+c.path+" 2", "--store")
	store := "00000000-0000-0000-0000-0000000000ff"
	oarlock(t, "member", "add", c.path, "2", "--store", store).fails(t, exitFailed,
		"given up because of server 2", address, store, "it is unreachable", "the cluster keeps its old members")
	require.Equal(t, voters(1), c.roles())
	c.write(c.connect(), ackedWrites{}, "as before", 5, 100)
}

func TestInvalidMembershipChangesAreRefusedWithAReason(t *testing.T) {
	slowtest.Mark(t)
	t.Parallel()
	store := "00000000-0000-0000-0000-0000000000ff"
	c := startedCluster(t, 3, slowElections)
	free := fmt.Sprintf("127.0.0.1:%d", testPorts(t, 1))
	for _, r := range []struct {
		code  int
		args  []string
		words []string
	}{
		{exitFailed, []string{"member", "promote", c.path, "9"}, []string{"impossible membership change", "promote server 9: it is not a member"}},
		{exitFailed, []string{"member", "remove", c.path, "1", "2", "3"}, []string{"impossible membership change", "no voter"}},
		{exitFailed, []string{"member", "demote", c.path, "2", "--from", "77777"}, []string{"the membership has changed", "the initial one (entry 0)", "not that of entry 77777", "list the members again before you repeat the change"}},
		{exitFailed, []string{"leader", "transfer", c.path, "9"}, []string{"the server cannot become leader", "server 9 is not a voter"}},
		{exitUsage, []string{"member", "add", c.path, "9"}, []string{"no member 9", "9@HOST:PORT"}},
		{exitUsage, []string{"member", "add", c.path, "9@nowhere"}, []string{`"9@nowhere"`, "as HOST:PORT", "server 9"}},
		{exitUsage, []string{"member", "add", c.path, "9@"}, []string{`"9@"`, "as HOST:PORT"}},
		{exitUsage, []string{"member", "add", c.path, "9", "--address", "0.0.0.0:1"}, []string{"--address", `other servers cannot reach "0.0.0.0:1"`}},
		{exitUsage, []string{"member", "address", c.path, "3", "localhost"}, []string{"ADDRESS of server 3", `"localhost" is not an address`, "host:port"}},
		{exitUsage, []string{"member", "plan", c.path, "address", "3", "garbage here"}, []string{"ADDRESS of server 3", `"garbage here" is not an address`}},
		{exitUsage, []string{"member", "address", c.path, "3", "127.0.0.1:0"}, []string{`port "0" is not a number from 1 to 65535`}},
		{exitFailed, []string{"member", "address", c.path, "3", c.member(1).Address}, []string{c.member(1).Address + " is already the address of server 1"}},
		{exitFailed, []string{"member", "address", c.path, "3", c.member(1).Address, "--force"}, []string{"is already the address of server 1"}},
		{exitFailed, []string{"member", "address", c.path, "3", free}, []string{"server 3 does not answer at " + free, "oarlock node " + c.path + " 3", "--force"}},
		{exitFailed, []string{"member", "plan", c.path, "address", "9", "a:1"}, []string{"server 9: it is not a member"}},
		{exitUsage, []string{"member", "remove", c.path, "3@a:1"}, []string{`ID "3@a:1" is not a positive whole number`}},
		{exitUsage, []string{"member", "add", c.path, "9@a:1", "--address", "b:1"}, []string{"server 9 has two addresses: a:1", "b:1"}},
		{exitUsage, []string{"member", "add", c.path, "8", "9", "--store", store}, []string{"--store applies to one server, but you specified 2"}},
		{exitUsage, []string{"member", "plan", c.path, "add", "8", "replace", "3", "--address", "a:1"}, []string{"--address applies to one server, but you specified 2"}},
		{exitUsage, []string{"member", "plan", c.path, "remove", "3", "--store", store}, []string{"--store applies only to a server that is added or replaced"}},
		{exitUsage, []string{"member", "plan", c.path, "replace", "3", "--learner"}, []string{"--learner applies only to servers that are added"}},
		{exitUsage, []string{"member", "add", c.path, "zwei"}, []string{`ID "zwei" is not a positive whole number`}},
		{exitUsage, []string{"member", "remove", c.path}, []string{"ID is missing"}},
		{exitUsage, []string{"member", "adress", c.path, "1", "x"}, []string{`did you mean "address"?`}},
		{exitUsage, []string{"member", "plan", c.path, "4"}, []string{`"4" is not a change`, "add, remove"}},
		{exitUsage, []string{"join", c.path, "4"}, []string{"does not list member 4", "--address"}},
		{exitUsage, []string{"join", c.path, "2", "--address", "127.0.0.1:1"}, []string{"already lists member 2", "leave out --address"}},
		{exitUsage, []string{"join", c.path + ".new", "4"}, []string{"--from"}},
	} {
		oarlock(t, r.args...).fails(t, r.code, r.words...)
	}
	down := c.followers()[0]
	c.nodes[down].kill()
	up := c.followers()[0]
	if up == down {
		up = c.followers()[1]
	}
	eventually(t, "the plan sees who is down", func() error {
		e := oarlock(t, "member", "plan", c.path, "remove", formatID(up), "--json")
		var plan planView
		if err := json.Unmarshal([]byte(e.stdout), &plan); err != nil {
			return err
		}
		if e.code != exitFailed || plan.After != -1 || plan.Refused == "" {
			return fmt.Errorf("exit status %d: %s", e.code, e.stdout)
		}
		return nil
	})
	oarlock(t, "member", "remove", c.path, formatID(up)).fails(t, exitFailed, "could cost the group its majority", "2 of the 2 new voters must follow the leader", fmt.Sprintf("server %d is unreachable (start it)", down), "force the change only if")
	require.Equal(t, voters(1, 2, 3), c.roles())
}

// Two operators have listed the initial membership, whose index is 0, and both change it with --from 0. The second
// change is refused.
func TestFromZeroIsRefusedAfterTheMembershipHasChanged(t *testing.T) {
	slowtest.Mark(t)
	t.Parallel()
	c := startedCluster(t, 3, slowElections)
	require.Zero(t, c.listMembers().Index)
	require.Contains(t, oarlock(t, "member", "list", c.path).succeeds(t), "membership of entry 0, settled\n")
	oarlock(t, "member", "plan", c.path, "demote", "2", "--from", "0").succeeds(t)
	oarlock(t, "member", "remove", c.path, "demote", "2").fails(t, exitUsage, `no server follows "remove"`)
	removed := c.followers()[0]
	oarlock(t, "member", "remove", c.path, formatID(removed), "--from", "0").succeeds(t)
	other := 6 - removed - c.leader()
	words := []string{"the membership has changed", fmt.Sprintf("that of entry %d", c.listMembers().Index), "not the initial one (entry 0)"}
	oarlock(t, "member", "plan", c.path, "demote", formatID(other), "--from", "0").fails(t, exitFailed, words...)
	oarlock(t, "member", "demote", c.path, formatID(other), "--from", "0").fails(t, exitFailed, words...)
	require.Len(t, c.listMembers().Members, 2)
	oarlock(t, "member", "demote", c.path, formatID(other)).succeeds(t)
	require.Equal(t, "learner", c.roles()[other])
}

func TestLeaderCommandsTransferLeadership(t *testing.T) {
	slowtest.Mark(t)
	t.Parallel()
	c := startedCluster(t, 3, slowElections)
	to := c.followers()[1]
	require.Contains(t, oarlock(t, "leader", "transfer", c.path, formatID(to)).succeeds(t), fmt.Sprintf("now server %d is leader in term ", to))
	oarlock(t, "leader", "transfer", c.path, formatID(to)).succeeds(t) // a transfer to the current leader succeeds
	var l leaderView
	require.NoError(t, json.Unmarshal([]byte(oarlock(t, "leader", "show", c.path, "--json").succeeds(t)), &l))
	require.Equal(t, leaderView{Leader: to, Term: l.Term, Address: c.member(to).Address}, l)
	oarlock(t, "leader", "step-down", c.path).succeeds(t)
	require.NotEqual(t, to, c.leader())
}

func TestNewMachineWritesItsConfigFromARunningServer(t *testing.T) {
	slowtest.Mark(t)
	t.Parallel()
	c := startedCluster(t, 1)
	path := filepath.Join(t.TempDir(), "new.toml")
	address := fmt.Sprintf("127.0.0.1:%d", testPorts(t, 1))
	out := oarlock(t, "join", path, "2", "--from", c.conf.Members[0].Address, "--address", address).succeeds(t)
	require.Contains(t, out, "wrote "+path+": cluster "+c.conf.Cluster.String()+", 2 members")
	first := c.nodes[1]
	delete(c.nodes, 1)
	t.Cleanup(first.kill)
	c.path = path
	c.reloadConfig()
	c.start(2)
	c.awaitAnswer(2)
	oarlock(t, "member", "add", path, "2").succeeds(t)
	require.Equal(t, voters(1, 2), c.roles())
}

// Each new machine has its own configuration file, which lists only the first server and itself. One command on the
// first machine adds both new servers.
func TestServersMissingFromTheConfigAreAddedByAddress(t *testing.T) {
	slowtest.Mark(t)
	t.Parallel()
	c := startedCluster(t, 1)
	added := []string{"member", "add", c.path}
	for _, id := range []raft.ServerID{2, 3} {
		address := fmt.Sprintf("127.0.0.1:%d", testPorts(t, 1))
		elsewhere := &testCluster{t: t, path: filepath.Join(t.TempDir(), "new.toml"), nodes: make(map[raft.ServerID]*testNode)}
		out := oarlock(t, "join", elsewhere.path, formatID(id), "--from", c.conf.Members[0].Address, "--address", address).succeeds(t)
		named := fmt.Sprintf("%d@%s", id, address)
		require.Contains(t, out, "write "+named+" instead of ")
		elsewhere.reloadConfig()
		t.Cleanup(elsewhere.start(id).kill)
		elsewhere.awaitAnswer(id)
		added = append(added, named)
	}
	oarlock(t, "member", "add", c.path, "2", "3").fails(t, exitUsage, "no member 2", "2@HOST:PORT")
	oarlock(t, append([]string{"member", "plan", c.path}, append(added[1:2:2], added[3:]...)...)...).succeeds(t)
	swapped := strings.Replace(added[3], "2@", "3@", 1)
	oarlock(t, "member", "add", c.path, swapped).fails(t, exitFailed, "server 2 answers at ", "not server 3")
	oarlock(t, added...).succeeds(t)
	require.Equal(t, voters(1, 2, 3), c.roles())
}

// If the address belongs to a server of another cluster, the error must not advise starting the server or passing
// --store, because neither would help.
func TestAddingAServerOfAnotherClusterIsRefused(t *testing.T) {
	slowtest.Mark(t)
	t.Parallel()
	c, other := startedCluster(t, 1), startedCluster(t, 1)
	wrong := "9@" + other.member(1).Address
	for _, args := range [][]string{
		{"member", "add", c.path, wrong},
		{"member", "plan", c.path, "add", wrong},
		{"member", "add", c.path, wrong, "--store", "00000000-0000-0000-0000-000000000009"},
		{"member", "replace", c.path, strings.Replace(wrong, "9@", "1@", 1), "--force"},
	} {
		e := oarlock(t, args...)
		e.fails(t, exitFailed, "the server at "+other.member(1).Address+" belongs to a different cluster", "correct the address", other.conf.Cluster.String())
		require.NotContains(t, e.stderr, "start the server")
		require.NotContains(t, e.stderr, "--store")
	}
	oarlock(t, "member", "add", c.path, "9@"+c.member(1).Address, "--store", "00000000-0000-0000-0000-000000000009").fails(t, exitFailed,
		"server 1 answers at "+c.member(1).Address+", not server 9")
	require.Equal(t, voters(1), c.roles())
}

// `member plan` accepts the same arguments and flags as each command that makes a change.
func TestEveryChangeCanBePlanned(t *testing.T) {
	slowtest.Mark(t)
	t.Parallel()
	c := startedCluster(t, 1)
	oarlock(t, "member", "add", c.path, "2@a:1", "--store", "00000000-0000-0000-0000-000000000002", "--learner").succeeds(t)
	before := c.listMembers()
	for _, p := range []struct {
		words string
		then  string // the expected plan row for the first server in words
	}{
		{"add 9 --address b:1 --store 00000000-0000-0000-0000-000000000009", "9 - voter"},
		{"add 9@b:1 --store 00000000-0000-0000-0000-000000000009 --learner", "9 - learner"},
		{"promote 2 --force", "2 learner voter"},
		{"replace 2@b:1 --store 00000000-0000-0000-0000-000000000009", "2 - learner"},
		{"address 2 b:1 --force", "a:1, then b:1"},
		{"remove 2 --from " + fmt.Sprint(before.Index), "2 learner -"},
		{"add 9@b:1 --store 00000000-0000-0000-0000-000000000009 remove 2 --learner", "9 - learner"},
	} {
		out := oarlock(t, append([]string{"member", "plan", c.path}, strings.Fields(p.words)...)...).succeeds(t)
		require.Contains(t, strings.Join(strings.Fields(out), " "), " "+p.then+" ", p.words)
	}
	oarlock(t, "member", "plan", c.path, "demote", "1").fails(t, exitFailed, "no voter", "add another voter first")
	require.Equal(t, before, c.listMembers(), "a plan does nothing")
}

// A new leader does not know yet which members are reachable, and answers "busy". Like a real change, a plan retries
// until the leader knows.
func TestPlanRetriesWhileANewLeaderIsBusy(t *testing.T) {
	slowtest.Mark(t)
	t.Parallel()
	c := startedCluster(t, 3, slowElections)
	down, next := c.followers()[0], c.followers()[1]
	c.nodes[down].kill()
	old := c.leader()
	oarlock(t, "leader", "transfer", c.path, formatID(next)).succeeds(t)
	e := oarlock(t, "member", "plan", c.path, "remove", formatID(old))
	e.fails(t, exitFailed, "the change would be refused", "could cost the group its majority", fmt.Sprintf("server %d is unreachable (start it)", down))
	require.NotContains(t, e.stderr, "busy")
}

// A client that was configured before server 2 joined must be redirected to that server's client address, not to its
// peer address.
func TestClientsAreRedirectedToANewServersClientAddress(t *testing.T) {
	slowtest.Mark(t)
	t.Parallel()
	port := testPorts(t, 1)
	c := startedCluster(t, 1, func(conf *config.Config) { conf.Members[0].ClientAddress = fmt.Sprintf("127.0.0.1:%d", port) })
	old := c.conf.Clone()
	serverAddress := fmt.Sprintf("127.0.0.1:%d", testPorts(t, 1))
	oarlock(t, "join", c.path, "2", "--address", fmt.Sprintf("127.0.0.1:%d", testPorts(t, 1)), "--client-address", serverAddress).succeeds(t)
	c.reloadConfig()
	c.start(2)
	c.awaitAnswer(2)
	oarlock(t, "member", "add", c.path, "2").succeeds(t)
	c.makeLeader(2)
	eventually(t, "server 1 knows who leads", func() error {
		g, err := c.group(1)
		if err == nil && (g.Leader != 2 || g.LeaderAddress != serverAddress) {
			err = fmt.Errorf("server %d at %s", g.Leader, g.LeaderAddress)
		}
		return err
	})
	p := ackedWrites{}
	var mu sync.Mutex
	var dialled []string
	cl := c.connect(func(o *client.Options) {
		o.Addresses = old.ClientAddresses()
		o.Dial = func(ctx context.Context, address string) (net.Conn, error) {
			mu.Lock()
			defer mu.Unlock()
			dialled = append(dialled, address)
			return new(net.Dialer).DialContext(ctx, "tcp", address)
		}
	})
	c.write(cl, p, "there", 3, 10)
	mu.Lock()
	defer mu.Unlock()
	slices.Sort(dialled) // on a slow machine, the client may dial an address twice
	require.ElementsMatch(t, []string{old.Members[0].ClientAddress, serverAddress}, slices.Compact(dialled))
}
