package parity

import (
	"cmp"
	"crypto/rand"
	"crypto/x509"
	"errors"
	"fmt"
	"maps"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/oarlock/oarlock/config"
	"github.com/oarlock/oarlock/internal/testcluster"
	"github.com/oarlock/oarlock/raft"
)

// A cluster holds the directories, addresses and running processes of one test.
type cluster struct {
	t               *testing.T
	id              raft.ClusterID
	dir             string
	language        func() string // chooses the language of the next process
	settings        []string      // KEY=VALUE arguments for every process
	addresses       map[int]string
	clientAddresses map[int]string // nil without TLS
	servers         map[int]*process
}

func newCluster(t *testing.T, language func() string) *cluster {
	if memberCommands == nil {
		t.Skip("OARLOCK_LIBRARY is not set: make test-all runs it, and so does make test-parity")
	}
	t.Parallel()
	c := &cluster{t: t, dir: t.TempDir(), language: language, addresses: map[int]string{}, servers: map[int]*process{}}
	_, err := rand.Read(c.id[:])
	must(t, err)
	t.Cleanup(c.printLogsAfterFailure)
	return c
}

func (c *cluster) printLogsAfterFailure() {
	if !c.t.Failed() {
		return
	}
	for _, id := range slices.Sorted(maps.Keys(c.addresses)) {
		if log, err := os.ReadFile(c.logFile(id)); err == nil {
			c.t.Logf("end of the log of server %d:\n%s", id, log[max(0, len(log)-3000):])
		}
	}
}

func (c *cluster) dataDir(id int) string { return filepath.Join(c.dir, strconv.Itoa(id)) }
func (c *cluster) logFile(id int) string { return c.dataDir(id) + ".log" }

// address returns the address of a server, and assigns its addresses on first use.
func (c *cluster) address(id int) string {
	if c.addresses[id] == "" {
		c.addresses[id] = testcluster.Address(c.t)
		if c.clientAddresses != nil {
			c.clientAddresses[id] = testcluster.Address(c.t)
		}
	}
	return c.addresses[id]
}

// useTLS gives all servers one certificate that expires after the given time.
func (c *cluster) useTLS(remaining time.Duration) {
	files := testcluster.NewAuthority(c.t).Issue("parity", config.ServerURI(c.id), func(cert *x509.Certificate) {
		cert.NotBefore, cert.NotAfter = time.Now().Add(-30*24*time.Hour), time.Now().Add(remaining)
	})
	c.settings = append(c.settings, "tls.certificate="+files.Certificate, "tls.key="+files.Key, "tls.authorities="+files.Authorities)
	c.clientAddresses = map[int]string{}
}

// launch starts a process for a server. The process waits for a request to create, join or start the server.
func (c *cluster) launch(id int) *process {
	c.t.Helper()
	address, language := c.address(id), c.language()
	args := append([]string{c.id.String(), strconv.Itoa(id), c.dataDir(id), address, c.clientAddresses[id]}, c.settings...)
	c.servers[id] = startProcess(c.t, fmt.Sprintf("server %d (%s)", id, language), language, c.logFile(id), args)
	return c.servers[id]
}

// createRequest returns the request that creates one of the initial members 1 to count.
func (c *cluster) createRequest(count int) string {
	request := "create"
	for id := 1; id <= count; id++ {
		request += fmt.Sprintf(" %d=%s", id, c.address(id))
	}
	return request
}

// runRequest returns the request that starts a server from the list of the given members.
func (c *cluster) runRequest(ids ...int) string {
	request := "run"
	for _, id := range ids {
		request += fmt.Sprintf(" %d=%s", id, c.address(id))
	}
	return request
}

// joinRequest returns the request that joins the cluster through the given member.
func (c *cluster) joinRequest(through int) string {
	return "join MS " + cmp.Or(c.clientAddresses[through], c.addresses[through])
}

// create starts the servers 1 to count as a new cluster, and waits until all are ready.
func (c *cluster) create(count int) {
	c.t.Helper()
	for id := 1; id <= count; id++ {
		c.launch(id)
	}
	for id := 1; id <= count; id++ {
		c.servers[id].expect(c.createRequest(count), "ok")
	}
	for id := 1; id <= count; id++ {
		c.servers[id].expect("ready MS", "ok")
	}
}

// restart starts a new process for a server that is not running, and waits until the server is ready.
func (c *cluster) restart(id int) {
	c.t.Helper()
	c.launch(id).expect("start", "ok")
	c.servers[id].expect("ready MS", "ok")
}

// makeLeader transfers leadership to a server, and returns its answer to the request `role`.
func (c *cluster) makeLeader(id int) (role string) {
	c.t.Helper()
	server := c.servers[id]
	if !poll(func() bool {
		server.await(fmt.Sprint("transfer MS ", id), "ok")
		role = server.ask("role")
		return strings.HasPrefix(role, "ok leader")
	}) {
		c.t.Fatalf("%s does not become leader: %s", server.name, role)
	}
	return role
}

// awaitWorkOnlyOnLeader waits until one of the servers leads and works in its term, and none of the others works.
func (c *cluster) awaitWorkOnlyOnLeader(ids ...int) {
	c.t.Helper()
	var report []string
	if !poll(func() bool {
		report = nil
		leaders, wrong := 0, 0
		for _, id := range ids {
			role, working := c.servers[id].ask("role"), c.servers[id].ask("working")
			report = append(report, fmt.Sprintf("%s: role: %s, working: %s", c.servers[id].name, role, working))
			term, leads := strings.CutPrefix(role, "ok leader ")
			if leads {
				leaders++
			} else {
				term = "0"
			}
			if !strings.HasPrefix(working, "ok "+term+" ") {
				wrong++
			}
		}
		return leaders == 1 && wrong == 0
	}) {
		c.t.Fatalf("the work does not run on exactly the leader:\n%s", strings.Join(report, "\n"))
	}
}

// repairHasStarted reports whether a server has moved a damaged store aside.
func (c *cluster) repairHasStarted(id int) bool {
	_, err := os.Stat(filepath.Join(c.dataDir(id), "damaged"))
	return err == nil
}

// loseWritesUntilRepair restarts the victim, one of three voters, from an old copy of its directory, and returns once
// it has started to repair itself. The function `write` must get a command acknowledged.
//
// Only the leader that received the victim's acknowledgement can notice the loss. If that leader is replaced first,
// the victim simply catches up, so the function tries again.
func (c *cluster) loseWritesUntilRepair(victim, leader, third int, write func(*process)) {
	c.t.Helper()
	oldCopy := c.dataDir(victim) + ".copy"
	for range 20 {
		c.servers[victim].exit()
		if c.repairHasStarted(victim) { // The previous attempt was noticed after all.
			c.launch(victim).expect("start", "ok")
			return
		}
		must(c.t, exec.Command("cp", "-a", c.dataDir(victim), oldCopy).Run()) // os.CopyFS would change the permissions.
		c.restart(victim)
		role := c.makeLeader(leader)
		c.servers[third].kill() // Without the third server, the write needs the victim's acknowledgement.
		write(c.servers[leader])
		c.restart(third)
		c.servers[victim].kill()
		must(c.t, errors.Join(os.RemoveAll(c.dataDir(victim)), os.Rename(oldCopy, c.dataDir(victim))))
		c.launch(victim).expect("start", "ok")
		if !poll(func() bool { return c.repairHasStarted(victim) || c.servers[leader].ask("role") != role }) {
			c.t.Fatalf("%s does not repair itself; problems: %s", c.servers[victim].name, c.servers[victim].ask("problems"))
		}
		if c.repairHasStarted(victim) {
			return
		}
	}
	c.t.Fatal("the leader changed in every attempt to lose writes")
}

func joinIDs(ids []int) string { return strings.Trim(fmt.Sprint(ids), "[]") }
