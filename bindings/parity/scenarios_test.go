package parity

import (
	"fmt"
	"os"
	"testing"
	"time"
)

const year = 365 * 24 * time.Hour

// scenarios lists what a server can do in every language. A certificate lifetime other than 0 turns TLS on.
var scenarios = []struct {
	name                string
	run                 func(*cluster)
	certificateLifetime time.Duration
}{
	{"EveryMemberCanPropose", proposeOnEveryMember, 0},
	{"OneCallServesEveryStart", runFromList, 0},
	{"OneCallServesEveryStartWithTLS", runFromList, year},
	{"OneCallServesEveryStartOnASharedPort", runFromListOnSharedPort, 0},
	{"SpareReplacesADeadServer", replaceDeadServer, 0},
	{"CreateAndStartDoNotSubstituteForEachOther", createThenStart, 0},
	{"ServersJoinAndPropose", joinAndPropose, 0},
	{"ServersJoinAndProposeWithTLS", joinAndPropose, year},
	{"AServerLeaves", leaveCluster, 0},
	{"ARemovedServerStaysRemoved", joinAfterRemoval, 0},
	{"ARepairExecutesNoCommandTwice", repairWhileRunning, 0},
	{"AServerIsReadyOnlyWithALeader", waitUntilReady, 0},
	{"AProgramLearnsWhyItsServerStopped", waitUntilStopped, 0},
	{"AnExpiringCertificateIsAProblem", listCertificateProblem, 2 * time.Hour},
	{"WorkRunsOnlyOnTheLeader", moveWorkWithLeadership, 0},
	{"ARollingUpgradeMigratesAfterTheHold", upgradeWithHold, 0},
	{"AnOperatorFinalizesTheGroup", finalizeByHand, year},
	{"ARepairMigratesOnce", repairAfterMigration, 0},
	{"ARejectedCommandIsNotApplied", rejectCommand, 0},
	{"AStoreOpensOnlyForItsApplication", renameApplication, 0},
	{"AReplicaThatDiffersIsQuarantined", quarantineAndReplace, 0},
	{"AQueryWaitsForItsTopic", waitForTopic, 0},
	{"AWaiterAndAFeedOutliveTheLeader", waitAndFollowThroughFailover, year},
	{"AFeedReportsAnIndexThatTheLogLacks", followMissingIndex, 0},
	{"AStateMachineBecomesACluster", moveIn, 0},
	{"MembersShareTheirPortsAndTellTheirTags", sharePortsAndTags, 0},
}

func TestEveryLanguagePassesEveryScenario(t *testing.T) {
	t.Parallel()
	for _, scenario := range scenarios {
		for _, language := range languages {
			t.Run(scenario.name+"/"+language, func(t *testing.T) {
				c := newCluster(t, func() string { return language })
				if scenario.certificateLifetime != 0 {
					c.useTLS(scenario.certificateLifetime)
				}
				scenario.run(c)
			})
		}
	}
}

func proposeOnEveryMember(c *cluster) {
	c.create(3)
	for id := 1; id <= 3; id++ {
		c.servers[id].expect("add MS 1", fmt.Sprint("ok ", id))
	}
	c.makeLeader(1)
	c.servers[1].kill()
	c.servers[2].expect("add MS 1", "ok 4")
	c.servers[3].expect("add MS 1", "ok 5")
	c.servers[2].await("get MS", "ok 5")
}

func runFromList(c *cluster) {
	run := c.runRequest(1, 2, 3)
	c.launch(3).expect(run, "ok")
	c.launch(1).expect(run, "ok")
	c.servers[1].expect("ready 100", "error timeout .*") // A majority of the list must not create the cluster.
	c.servers[1].await("problems", "ok [1-9] .*"+c.address(2)+".*")
	c.launch(2).expect(run, "ok")
	c.servers[1].expect("add MS 5", "ok 5")
	for id := 1; id <= 3; id++ {
		c.servers[id].expect("ready MS", "ok")
	}
	c.servers[1].kill()
	c.launch(1).expect(run, "ok")
	c.servers[1].expect("add MS 1", "ok 6")
	c.servers[3].kill()
	must(c.t, os.RemoveAll(c.dataDir(3)))
	c.launch(3).expect(run, "ok")
	c.servers[3].expect("ready MS", "error failed .*(ReplaceDisk|REPLACE_DISK|replace_disk).*")
}

func runFromListOnSharedPort(c *cluster) {
	c.settings = append(c.settings, "program.shared_port=true")
	runFromList(c)
}

func replaceDeadServer(c *cluster) {
	c.settings = append(c.settings, "member.4.spare=true", "timing.replace_after=5s")
	run := c.runRequest(1, 2, 3, 4)
	for id := 1; id <= 4; id++ {
		c.launch(id).expect(run, "ok")
	}
	c.servers[4].expect("ready MS", "ok")
	c.servers[4].expect("add MS 5", "ok 5")
	c.servers[4].expect("voters MS", "ok 1 2 3")
	c.servers[3].kill()
	c.servers[4].await("voters MS", "ok 1 2 4")
	c.launch(3).expect(run, "ok")
	c.servers[3].expect("add MS 1", "ok 6")
	c.servers[3].expect("voters MS", "ok 1 2 4")
}

func createThenStart(c *cluster) {
	server := c.launch(1)
	server.expect("start", "error nostore .*")
	server.expect("create", "ok")
	server.expect("add MS 7", "ok 7")
	server.exit()
	server = c.launch(1)
	server.expect("create", "error exists .*")
	server.expect("start", "ok")
	server.expect("add MS 1", "ok 8")
}

func joinAndPropose(c *cluster) {
	c.create(1)
	c.servers[1].expect("add MS 5", "ok 5")
	c.launch(2).expect(c.joinRequest(1), "ok")
	c.launch(3).expect(c.joinRequest(2), "ok")
	c.servers[1].await("voters MS", "ok 1 2 3")
	c.servers[3].await("get MS", "ok 5")
	c.servers[2].exit()
	c.launch(2).expect(c.joinRequest(1), "ok") // A member may call join at every start.
	c.makeLeader(3)                            // Servers 1 and 2 were never given this server's address.
	c.servers[1].expect("add MS 1", "ok 6")
	c.servers[2].expect("add MS 1", "ok 7")
}

func leaveCluster(c *cluster) {
	c.create(3)
	c.makeLeader(3)
	for _, step := range []struct {
		id        int
		remaining string
	}{{3, "ok 1 2"}, {2, "ok 1"}} { // First the leader leaves, then a follower.
		c.servers[step.id].await("leave MS", "ok")
		c.servers[step.id].expect("stopped MS", "ok closed")
		c.servers[step.id].exit()
		c.makeLeader(1)
		c.servers[1].await("voters MS", step.remaining)
	}
	c.servers[1].expect("add MS 1", "ok 1")
}

func joinAfterRemoval(c *cluster) {
	c.create(3)
	c.makeLeader(1)
	c.servers[2].await("remove MS 3", "ok")
	c.servers[3].await("ready 100", "error .*removed.*") // Server 3 has learned of its removal.
	c.servers[3].exit()
	c.launch(3).expect(c.joinRequest(1), "error failed .*removed.*")
	c.servers[1].await("voters MS", "ok 1 2")
}

func repairWhileRunning(c *cluster) {
	c.settings = append(c.settings, "log.repair=true")
	c.create(3)
	value := 0
	write := func(p *process) {
		value++
		p.expect("add MS 1", fmt.Sprint("ok ", value))
	}
	write(c.servers[3])
	c.loseWritesUntilRepair(3, 1, 2, write)
	repaired := c.servers[3]
	repaired.expect("work", "ok")
	c.makeLeader(3) // Only a voter can become leader, so the new store has replaced the old one.
	repaired.expect("stopped 1", "error timeout .*")
	repaired.await("get MS", fmt.Sprint("ok ", value))
	write(repaired)
	repaired.await("working", "ok [0-9]+ [1-9][0-9]*")
}

func waitUntilReady(c *cluster) {
	first := c.launch(1)
	first.expect(c.createRequest(2), "ok")
	first.expect("ready 100", "error timeout .*")
	c.launch(2).expect(c.createRequest(2), "ok")
	first.expect("ready MS", "ok")
	first.await("problems", "ok 0")
}

func waitUntilStopped(c *cluster) {
	c.create(3)
	c.servers[2].expect("stopped 10", "error timeout .*")
	c.servers[1].expect("break MS 2", "ok 0")
	c.servers[2].expect("stopped MS", "ok failed .*broken on request.*")
	c.servers[2].expect("problems", "ok [1-9] .*broken on request.*")
	c.servers[2].expect("ready MS", "error failed .*broken on request.*")
	c.servers[1].expect("add MS 1", "ok 1")
	c.servers[1].expect("close", "ok")
	c.servers[1].expect("stopped MS", "ok closed")
}

func listCertificateProblem(c *cluster) {
	c.create(1)
	c.servers[1].await("problems", "ok [1-9] .*certificate.*")
}

func moveWorkWithLeadership(c *cluster) {
	c.create(3)
	for id := 1; id <= 3; id++ {
		c.servers[id].expect("work", "ok")
	}
	for _, id := range []int{1, 2, 3, 1} {
		c.makeLeader(id)
		c.awaitWorkOnlyOnLeader(1, 2, 3)
	}
	c.servers[1].expect("close", "ok")
	c.servers[1].await("working", "ok 0 .*")
	c.awaitWorkOnlyOnLeader(2, 3)
	c.servers[1].exit()
}
