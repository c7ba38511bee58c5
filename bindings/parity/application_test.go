package parity

import (
	"fmt"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock"
	"github.com/oarlock/oarlock/internal/node"
	"github.com/oarlock/oarlock/internal/node/datadir"
	"github.com/oarlock/oarlock/raft"
)

func upgradeRequest(action oarlock.UpgradeAction) string { return fmt.Sprintf("upgrade MS %d", action) }

// runProgram restarts servers one at a time with more settings. A later setting overrides an earlier one.
func (c *cluster) runProgram(settings []string, ids ...int) {
	c.t.Helper()
	c.settings = append(c.settings, settings...)
	for _, id := range ids {
		c.servers[id].exit()
		c.restart(id)
	}
}

func upgradeWithHold(c *cluster) {
	c.create(3)
	c.servers[1].expect("add MS 5", "ok 5")
	c.runProgram([]string{"program.version=2"}, 1, 2)
	c.makeLeader(1)
	c.servers[2].await(upgradeRequest(oarlock.UpgradeShow), "ok 1 true false 1") // Server 3 lacks version 2.
	c.servers[2].expect(upgradeRequest(oarlock.UpgradeHold), "ok 1 true true .*")
	c.runProgram(nil, 3)
	c.servers[3].await(upgradeRequest(oarlock.UpgradeShow), "ok 1 true true 0")
	c.servers[3].expect("add MS 1", "ok 6")
	c.servers[3].await("rules", "ok 1 true true false")
	c.servers[3].expect(upgradeRequest(oarlock.UpgradeRelease), "ok [12] true false .*")
	for id := 1; id <= 3; id++ {
		c.servers[id].await("rules", "ok 2 true false false")
		c.servers[id].await("get MS", "ok 600")
	}
	c.runProgram(nil, 2)
	c.servers[2].expect("add MS 1", "ok 601")
	c.servers[2].await("verify MS", "ok equal")
}

func finalizeByHand(c *cluster) {
	c.settings = append(c.settings, "program.version=2", "testing.keep_level=true")
	c.create(1)
	server := c.servers[1]
	server.expect("add MS 5", "ok 5")
	server.expect(upgradeRequest(oarlock.UpgradeShow), "ok 1 false false 0")
	server.expect(upgradeRequest(oarlock.UpgradeHold), "ok 1 false true 0")
	server.expect(upgradeRequest(oarlock.UpgradeFinalizeHeld), "ok 1 true true 0")
	server.expect("add MS 1", "ok 6")
	server.expect(upgradeRequest(oarlock.UpgradeRelease), "ok 2 true false 0")
	server.expect(upgradeRequest(oarlock.UpgradeFinalize), "ok 2 true false 0")
	server.expect("get MS", "ok 600")
}

func repairAfterMigration(c *cluster) {
	c.settings = append(c.settings, "log.repair=true")
	c.create(3)
	c.servers[1].expect("add MS 5", "ok 5")
	c.runProgram([]string{"program.version=2"}, 1, 2, 3)
	c.servers[3].await("get MS", "ok 500")
	value := 500
	c.loseWritesUntilRepair(3, 1, 2, func(p *process) {
		value++
		p.expect("add MS 1", fmt.Sprint("ok ", value))
	})
	c.makeLeader(3) // Only a voter can become leader, so the new store has replaced the old one.
	c.servers[3].await("get MS", fmt.Sprint("ok ", value))
	c.servers[3].await("verify MS", "ok equal")
}

func rejectCommand(c *cluster) {
	c.create(2)
	for id := 1; id <= 2; id++ {
		c.servers[id].expect("add MS 13", "error rejected .*an unlucky number.*")
		c.servers[id].expect("add MS 1", fmt.Sprint("ok ", id))
	}
}

func renameApplication(c *cluster) {
	c.create(1)
	c.servers[1].expect("add MS 5", "ok 5")
	require.Eventually(c.t, func() bool { // The leader records the name in the background.
		record, err := node.RecordedApplication(datadir.Dir(c.dataDir(1)), raft.DefaultGroup)
		return err == nil && record != nil
	}, time.Minute, 10*time.Millisecond)
	c.servers[1].exit()
	for _, name := range []string{"", "tally"} {
		c.settings = append(c.settings, "program.name="+name)
		c.launch(1).expect("start", `error failed .*"counter".*`)
	}
	c.runProgram([]string{"program.former_name=counter"}, 1)
	c.servers[1].expect("add MS 1", "ok 6")
}

func quarantineAndReplace(c *cluster) {
	c.settings = append(c.settings, "checks.interval=100ms")
	c.create(3)
	c.makeLeader(1)
	c.servers[1].expect("add MS 5", "ok 5")
	c.servers[2].await("verify MS", "ok equal")
	c.servers[1].expect("skew MS 3", "ok 0")
	c.servers[3].await("rules", "ok 1 true false true") // No request has started this check.
	c.servers[3].await("problems", "ok [1-9] .*quarantined.*")
	c.servers[2].await("problems", "ok [1-9] .*server 3.*")
	c.servers[3].await("verify MS", "ok different")
	c.servers[3].expect("get 2000", "error .*|ok 5") // The C member reads through its client, which asks the leader.
	c.servers[2].expect("replace MS 1", "error rejected .*is the leader.*")
	c.servers[2].expect("release MS 3", "ok")
	c.servers[3].await("rules", "ok 1 true false false")
	c.servers[2].await("verify MS", "ok different")
	c.servers[2].await("replace MS 3", "ok")
	c.servers[2].await("verify MS", "ok equal")
	c.servers[3].await("get MS", "ok 5")
	c.servers[3].exit()
	c.servers[2].await("verify MS", "ok incomplete")
}
