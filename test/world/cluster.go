//go:build linux

package world

import (
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"time"

	"github.com/oarlock/oarlock"
	"github.com/oarlock/oarlock/config"
	"github.com/oarlock/oarlock/internal/secret"
	"github.com/oarlock/oarlock/raft"
	"github.com/oarlock/oarlock/test/world/internal/virtual"
)

const (
	metricsPort = 7190
	setName     = "main"
	retention   = 72 * time.Hour
)

// cluster is the set of servers that share a cluster id.
type cluster struct {
	id        raft.ClusterID
	name      string
	file      string // path of the configuration file
	oldFile   string // path of a copy of the initial configuration
	servers   []*server
	founders  []oarlock.ServerID
	lastID    oarlock.ServerID
	spareID   oarlock.ServerID // the server that is marked as a spare, or 0
	witnessID oarlock.ServerID // the server that starts as a witness, or 0
	hostNames bool
	began     moment // when the client workload started on this cluster
	history   string // the history in which it acknowledges writes

	terms  map[raft.GroupID]raft.Term // at the last checkElections
	events []event                    // what its servers have logged

	way           way  // how its initial members start
	temporary     bool // it only verifies a backup
	noBootstrap   bool // the options of all servers that start from a list
	initialBackup string
	placedBackup  string // the backup that the operator copies into the first server's directory

	archive       string // the archive's directory; empty if there is no archive
	archiver      *virtual.Process
	archiverKnows []string // the addresses in the configuration when the archiver started
}

// server is one member, with the program that it runs.
type server struct {
	id       oarlock.ServerID
	cluster  *cluster
	machine  *virtual.Machine
	zone     string
	file     string           // path of the configuration file that the server reads
	process  *virtual.Process // the server's process; nil while the server is stopped
	node     *oarlock.Node    // the running node if the server is embedded in a program; otherwise nil
	started  time.Duration    // when the process was started
	knownAt  time.Duration    // when idle clients must have learned of the server; 0 for a founder
	faulty   bool             // a fault is under way
	mayEnd   bool             // the current fault may legitimately make the process exit
	stopping bool             // world.end is stopping the process, while another goroutine may check the servers
	history  string           // the history that was last seen on its present disk

	way         way
	ownList     []oarlock.Member // its list; if nil, each start gets the cluster's servers
	replaceDisk bool
	arriving    bool // it has yet to become a member by itself

	release int
	defects

	busyUntil moment // the end of its latest slow call
}

func (s *server) String() string { return fmt.Sprint(s.id) }
func (s *server) disk() string   { return filepath.Join(s.machine.Dir, "data") }

// databaseDir returns where a program keeps its keys on disk. The command uses the data directory instead.
func (s *server) databaseDir() string { return filepath.Join(s.machine.Dir, "database") }

// dir returns the server's data directory, which is on its disk.
func (s *server) dir() string {
	if s.cluster.way == asPod {
		return filepath.Join(s.disk(), "server", "store")
	}
	return s.disk()
}

func (s *server) address() string {
	if s.cluster.hostNames {
		return s.machine.HostName() + ":7100"
	}
	return s.machine.IP.String() + ":7100"
}

func ids(servers []*server) (words []string) {
	for _, s := range servers {
		words = append(words, s.String())
	}
	return words
}

func (c *cluster) server(id oarlock.ServerID) *server {
	return c.servers[slices.IndexFunc(c.servers, func(s *server) bool { return s.id == id })]
}

func (c *cluster) addresses() (all []string) {
	for _, s := range c.servers {
		all = append(all, s.address())
	}
	return all
}

// hasLeft reports whether none of the addresses belongs to a current server of the cluster.
func (c *cluster) hasLeft(addresses []string) bool {
	return len(without(addresses, c.addresses()...)) == len(addresses)
}

// newCluster writes the configuration of a new cluster, whose initial members get new machines.
func (w *world) newCluster(size int) *cluster {
	c := w.emptyCluster()
	c.way = w.way
	if hasArchive(w.shape) {
		c.archive = filepath.Join(w.storage.Dir, w.newName("archive"))
	}
	for range size {
		c.founders = append(c.founders, c.lastID+1)
		w.list(c, nil).way = c.way
	}
	if allowsWitness(w.shape) && size > 1 && w.oneIn(3) {
		c.witnessID = c.lastID
	}
	if c.way == fromList && size > 1 && w.oneIn(4) {
		c.spareID = c.lastID + 1
		w.list(c, nil).way = c.way
	}
	w.writeConfig(c, c.oldFile)
	return c
}

// temporaryCluster writes the configuration of a cluster with one server, on the scratch machine.
func (w *world) temporaryCluster() *cluster {
	c := w.emptyCluster()
	c.temporary, c.founders = true, []oarlock.ServerID{1}
	w.list(c, w.scratch)
	return c
}

func (w *world) emptyCluster() *cluster {
	c := &cluster{name: w.newName("cluster"), hostNames: w.hostNames, way: fromFile}
	c.file = filepath.Join(w.operator.Dir, c.name+".toml")
	c.oldFile = c.file + ".old.toml"
	for i := range c.id {
		c.id[i] = byte(w.random.Uint32())
	}
	return c
}

// list adds a server that starts from the file to the cluster's configuration. If m is nil, it gets a new machine.
func (w *world) list(c *cluster, m *virtual.Machine) *server {
	if m == nil && c.way == asPod {
		m = w.newMachine(fmt.Sprint(c.name, "-", c.lastID))
	} else if m == nil {
		m = w.newServerMachine()
	}
	c.lastID++
	s := &server{id: c.lastID, cluster: c, machine: m, file: c.file, way: fromFile, release: w.upgrade.release()}
	s.zone = string(rune('a' + (s.id-1)%3))
	if w.twoZones {
		s.zone = pick(w, "a", "b")
	} else if s.id > 3 {
		s.zone = pick(w, "a", "a", "b", "c")
	}
	c.servers = append(c.servers, s)
	if w.hasCertificates() {
		w.certify(s)
	}
	w.writeConfig(c, c.file)
	return s
}

// retire stops servers for good, and takes them out of the configuration.
func (w *world) retire(servers ...*server) {
	for _, s := range servers {
		w.kill(s)
		s.cluster.servers = without(s.cluster.servers, s)
		w.wipe(s)
		w.writeConfig(s.cluster, s.cluster.file)
	}
}

// fullInterval returns the time between the archiver's full backups. It is short in some runs, so that they take many.
func (s shape) fullInterval() time.Duration {
	if s.shortLog || s.zones {
		return time.Minute
	}
	return time.Hour
}

func (w *world) writeConfig(c *cluster, file string) {
	text := w.sharedSettings(c)
	for _, s := range c.servers {
		text += w.memberTable(s)
	}
	w.own(os.WriteFile(file, []byte(text), 0o600))
}

func (w *world) memberTable(s *server) string {
	text := fmt.Sprintf("[[member]]\nid = %d\naddress = %q\ndata = %q\nfounder = %t\n", s.id, s.address(), s.dir(), slices.Contains(s.cluster.founders, s.id))
	if w.hasCertificates() {
		text += fmt.Sprintf("client_address = %q\n", s.address())
	}
	if s.isSpare() {
		text += "spare = true\n"
	}
	if w.zones {
		text += fmt.Sprintf("tags = { zone = %q }\n", s.zone)
	}
	return text
}

// sharedSettings returns the cluster's file without its members.
func (w *world) sharedSettings(c *cluster) string {
	var text strings.Builder
	put := func(wanted bool, format string, args ...any) {
		if wanted {
			fmt.Fprintf(&text, format+"\n", args...)
		}
	}
	put(true, "[cluster]\nid = %q", c.id)
	put(w.followVoters, "shards_follow_voters = true")
	put(w.hostNames && !w.tls, "insecure = true")
	put(true, "[metrics]\nlisten = \"0.0.0.0:%d\"\n[timing]", metricsPort)
	put(w.slowTiming, "election_timeout_min = \"1s\"\nelection_timeout_max = \"2s\"\nheartbeat_interval = \"300ms\"")
	put(w.earlyElections, `early_elections = "on"`)
	closeTimeout := config.Default().Timing.CloseTimeout
	put(2*w.callTime >= closeTimeout, "close_timeout = %q", closeTimeout+w.slowCloseTime())
	put(w.replaceAfter > 0, "replace_after = %q", w.replaceAfter)
	put(w.leaseReads, "clock_drift_ppm = 200")
	put(true, "[log]\nrepair = %t\nsegment_bytes = \"1 MiB\"\nmemtable_bytes = \"1 MiB\"", w.autoRepair)
	put(w.pebbleLog && !c.temporary, "kind = \"pebble\"")
	put(w.shortLog, "[snapshots]\nlog_bytes = \"4 KiB\"\nkeep_bytes = \"8 KiB\"")
	put(w.keepsLevel, "[testing]\nkeep_level = true")
	put(w.onDisk, "[kv]\nstorage = \"disk\"\ncache_bytes = \"1 MiB\"")
	put(c.archive != "", "[archive]\nfull_interval = %q", w.fullInterval())
	put(c.archive != "" && w.archive == archiveInServers, "directory = %q\nretention = %q", c.archive, retention)
	put(c.archive != "" && w.archive == archiveByCommand, "retention = %q", w.fullInterval()) // startArchiver overrides this short retention with a flag.
	if w.hasCertificates() {
		files := w.authority.files(c.id.String() + "-{id}")
		put(true, "[tls]\ncertificate = %q\nkey = %q\nauthorities = %q", files.Certificate, files.Key, files.Authorities)
	}
	put(w.tls, "[rights]\nread = [%q]\nwrite = [%q, %q]\nfeed = [%[2]q]\nadmin = [%[4]q]", readerName, serviceName, leakedName, operatorName)
	return text.String()
}

func (w *world) newServerMachine() *virtual.Machine { return w.newMachine(w.newName("machine")) }

// createWorkload prepares what outlasts the clusters of a run.
func (w *world) createWorkload() {
	if w.secret {
		w.own(os.Setenv(secret.Variable, secret.New())) // All servers and commands share the variable.
	} else if w.tls {
		w.createAuthority()
	}
	w.service = w.newService()
	for group := 1; group <= w.groups; group++ {
		w.ledgers = append(w.ledgers, &ledger{name: fmt.Sprint("group ", group)})
	}
	for shard := range w.shards {
		w.ledgers = append(w.ledgers, &ledger{name: fmt.Sprint(setName, "/", shard)})
	}
}

// createCluster sets up a cluster on empty machines as the manual describes, and starts its clients and archiver.
func (w *world) createCluster(size int) {
	w.keepsLevel = w.startsAtLevel1
	w.beginCluster(size)
	if w.startsAtLevel1 {
		w.must("upgrade", "finalize", w.cluster.file)
	}
	if hasShards(w.shape) {
		w.must(w.createSet(setName, w.shards)...)
		w.dubious = append(w.dubious, period{0, w.Elapsed() + accuracy}) // Never restore a time before the shard set existed.
	}
	w.takeOver()
}

// beginCluster starts the servers of a new, empty cluster.
func (w *world) beginCluster(size int) {
	w.cluster = w.newCluster(size)
	empty := make(state, len(w.ledgers))
	if w.way == fromFile {
		w.beginEras(empty)
		w.must("init", w.cluster.file)
		w.start(w.cluster.servers...)
		w.must("member", "wait", w.cluster.file)
	} else {
		w.found(empty)
	}
}

// takeOver starts the archiver and the client workload for a new cluster.
func (w *world) takeOver() {
	w.startArchiver()
	w.service.connect()
	if w.cluster.archive != "" {
		w.allow(15 * time.Second) // An archiver notices a new group within ten seconds.
	}
	w.cluster.began = w.Elapsed()
	w.service.resume()
}

// stopClients ends the workload, its clients and the archiver. startClients starts new ones.
func (w *world) stopClients() {
	w.service.suspend()
	w.service.writer.close()
	w.service.reader.close()
	w.service.writer = nil
	w.killArchiver()
}

func (w *world) startClients() {
	w.startArchiver()
	w.service.connect()
	w.service.resume()
}

func (w *world) start(servers ...*server) {
	for _, s := range servers {
		name := fmt.Sprint("server ", s.id)
		if s.cluster != w.cluster {
			name = "restored " + name
		}
		if s.way == asPod {
			w.createPod(s)
		}
		w.noteServer("start", s)
		s.started = w.Elapsed()
		s.process = s.machine.Start(name, func() int { return w.serve(s) })
		w.collectEvents(s)
	}
	for _, s := range servers {
		if w.isSlowed(s) && s.way != asPod { // No command is repeated, so the operator waits until the server answers.
			w.require(w.eventually(func() error {
				w.requireRunning(s)
				_, _, err := w.ask(s)
				return err
			}), ruleProgress, "a server does not answer after its start")
		}
	}
}

// requireRunning fails the run if one of the servers has exited unexpectedly.
func (w *world) requireRunning(servers ...*server) {
	for _, s := range servers {
		if s.process != nil && !s.process.Alive() && !s.mayEnd && !s.stopping {
			w.fail(ruleCrash, "a server has ended", fmt.Errorf("%s: %w", s.process.Name, w.await(s.process)))
		}
	}
}

// stop shuts servers down.
func (w *world) stop(servers ...*server) { w.end(servers, (*server).terminate) }

func (s *server) terminate() { s.process.Signal(syscall.SIGTERM) }

func (w *world) kill(servers ...*server) { w.end(servers, func(s *server) { s.process.Kill() }) }

func (w *world) cutPower(servers ...*server) {
	w.end(servers, func(s *server) { s.machine.CutPower() })
}

// end stops the given servers at the same moment by calling how, and waits for them to exit. It skips servers that are
// already stopped. In a run without faults, it always shuts them down.
func (w *world) end(servers []*server, how func(*server)) {
	if w.faultless {
		how = (*server).terminate
	}
	servers = slices.DeleteFunc(slices.Clone(servers), func(s *server) bool { return s.process == nil })
	w.requireRunning(servers...)
	for _, s := range servers {
		w.noteServer("stop", s)
		s.stopping = true
		how(s)
	}
	for _, s := range servers {
		if err := w.await(s.process); s.process.Status != virtual.Killed && !s.mayEnd {
			w.require(err, ruleProgress, "a server's shutdown")
		}
		s.process, s.mayEnd, s.stopping = nil, false, false
	}
}

func (w *world) startArchiver() {
	if c := w.cluster; hasArchiver(w.shape) {
		c.archiver = w.launch(w.storage, "archiver", "archive", c.file, c.archive, "--retention", retention.String())
		c.archiverKnows = c.addresses()
	}
}

func (w *world) killArchiver() {
	if c := w.cluster; c.archiver != nil {
		w.requireArchiver()
		p := c.archiver
		c.archiver = nil
		w.storage.CutPower()
		<-p.Done
	}
}

func (w *world) requireArchiver() {
	if p := w.cluster.archiver; p != nil && !p.Alive() {
		w.fail(ruleCrash, "the archiver has ended", w.await(p))
	}
}
