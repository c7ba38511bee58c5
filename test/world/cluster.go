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
	"github.com/oarlock/oarlock/raft"
	"github.com/oarlock/oarlock/test/world/internal/virtual"
)

const (
	metricsPort = 7190
	setName     = "main"
	retention   = 72 * time.Hour
)

// cluster is the servers that have one cluster id.
type cluster struct {
	id       raft.ClusterID
	file     string // the configuration
	oldFile  string // the configuration as it was at the start
	servers  []*server
	founders []oarlock.ServerID
	lastID   oarlock.ServerID
	began    moment // when its history begins

	archive       string // the directory, or empty
	archiver      *virtual.Process
	archiverKnows []string // the addresses in the configuration when the archiver started
}

// server is one member, with the program that it runs.
type server struct {
	id      oarlock.ServerID
	cluster *cluster
	machine *virtual.Machine
	zone    string
	file    string           // the configuration that it reads
	process *virtual.Process // nil while it is stopped
	node    *oarlock.Node    // of a program that embeds the server, while it runs
	faulty  bool             // a fault is under way
	mayEnd  bool             // the fault may end this process

	release int
	defects
}

func (s *server) String() string  { return fmt.Sprint(s.id) }
func (s *server) dir() string     { return filepath.Join(s.machine.Dir, "data") }
func (s *server) address() string { return s.machine.IP.String() + ":7100" }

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

// hasLeft reports whether no server has one of the addresses any longer.
func (c *cluster) hasLeft(addresses []string) bool {
	return len(without(addresses, c.addresses()...)) == len(addresses)
}

// newCluster writes the configuration of a cluster whose first servers are on the machines.
func (w *world) newCluster(archived bool, machines ...*virtual.Machine) *cluster {
	c := &cluster{file: filepath.Join(w.operator.Dir, w.newName("cluster")+".toml")}
	c.oldFile = c.file + ".old.toml"
	for i := range c.id {
		c.id[i] = byte(w.random.Uint32())
	}
	if archived && hasArchive(w.shape) {
		c.archive = filepath.Join(w.storage.Dir, w.newName("archive"))
	}
	for _, m := range machines {
		c.founders = append(c.founders, c.lastID+1)
		w.list(c, m)
	}
	w.writeConfig(c, c.oldFile)
	return c
}

// list adds a server to the cluster's configuration.
func (w *world) list(c *cluster, m *virtual.Machine) *server {
	c.lastID++
	s := &server{id: c.lastID, cluster: c, machine: m, file: c.file, release: w.upgrade.release()}
	if s.zone = string(rune('a' + (s.id-1)%3)); s.id > 3 {
		s.zone = pick(w, "a", "a", "b", "c")
	}
	if c.servers = append(c.servers, s); w.tls {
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
		w.own(os.RemoveAll(s.dir()))
		w.writeConfig(s.cluster, s.cluster.file)
	}
}

// fullInterval is short for an archiver that takes many full backups in a run.
func (s shape) fullInterval() time.Duration {
	if s.shortLog || s.zones {
		return time.Minute
	}
	return time.Hour
}

func (w *world) writeConfig(c *cluster, file string) {
	var text strings.Builder
	put := func(wanted bool, format string, args ...any) {
		if wanted {
			fmt.Fprintf(&text, format+"\n", args...)
		}
	}
	put(true, "[cluster]\nid = %q\n[metrics]\nlisten = \"0.0.0.0:%d\"\n[timing]", c.id, metricsPort)
	put(w.slowTiming, "election_timeout_min = \"1s\"\nelection_timeout_max = \"2s\"\nheartbeat_interval = \"300ms\"")
	put(w.leaseReads, "clock_drift_ppm = 200")
	put(true, "[log]\nrepair = %t\nsegment_bytes = \"1 MiB\"\nmemtable_bytes = \"1 MiB\"", w.autoRepair)
	put(w.pebbleLog && len(c.servers) > 0 && c.servers[0].machine != w.spare, "kind = \"pebble\"")
	put(w.shortLog, "[snapshots]\nlog_bytes = \"4 KiB\"\nkeep_bytes = \"8 KiB\"")
	put(w.onDisk, "[kv]\nstorage = \"disk\"\ncache_bytes = \"1 MiB\"")
	put(c.archive != "", "[archive]\nfull_interval = %q", w.fullInterval())
	put(c.archive != "" && w.archive == archiveInServers, "directory = %q\nretention = %q", c.archive, retention)
	put(c.archive != "" && w.archive == archiveByCommand, "retention = %q", w.fullInterval()) // The service has a flag for it.
	if w.tls {
		files := w.authority.files(c.id.String() + "-{id}")
		put(true, "[tls]\ncertificate = %q\nkey = %q\nauthorities = %q", files.Certificate, files.Key, files.Authorities)
		put(true, "[rights]\nread = [%q]\nwrite = [%q, %q]\nfeed = [%[2]q]\nadmin = [%[4]q]", readerName, serviceName, leakedName, operatorName)
	}
	for _, s := range c.servers {
		put(true, "[[member]]\nid = %d\naddress = %q\ndata = %q\nfounder = %t", s.id, s.address(), s.dir(), slices.Contains(c.founders, s.id))
		put(w.tls, "client_address = %q", s.address())
		put(w.zones, "tags = { zone = %q }", s.zone)
	}
	w.own(os.WriteFile(file, []byte(text.String()), 0o600))
}

func (w *world) newServerMachine() *virtual.Machine { return w.newMachine(w.newName("machine")) }

// createCluster follows the manual from empty machines to a cluster with clients and an archive.
func (w *world) createCluster() {
	if w.tls {
		w.createAuthority()
	}
	var machines []*virtual.Machine
	for range w.servers {
		machines = append(machines, w.newServerMachine())
	}
	w.cluster = w.newCluster(true, machines...)
	w.service = w.newService()
	w.must("init", w.cluster.file)
	w.start(w.cluster.servers...)
	w.must("member", "wait", w.cluster.file)
	for group := 1; group <= w.groups; group++ {
		w.ledgers = append(w.ledgers, &ledger{name: fmt.Sprint("group ", group)})
	}
	for shard := range w.shards {
		w.ledgers = append(w.ledgers, &ledger{name: fmt.Sprint(setName, "/", shard)})
	}
	if hasShards(w.shape) {
		w.must(w.createSet(setName, w.shards)...)
		w.mark("shards")
		w.dubious = append(w.dubious, period{0, w.Elapsed() + accuracy}) // Restore no time whose state may lack the set.
	}
	w.takeOver(make(state, len(w.ledgers)))
}

// takeOver gives a new cluster, which has the state, its archive and its clients.
func (w *world) takeOver(first state) {
	w.startArchiver()
	w.service.connect()
	if w.cluster.archive != "" {
		time.Sleep(15 * time.Second) // An archiver notices a new group within ten seconds.
	}
	w.cluster.began = w.Elapsed()
	w.beginEras(first)
	w.service.resume()
}

func (w *world) start(servers ...*server) {
	for _, s := range servers {
		name := fmt.Sprint("server ", s.id)
		if s.cluster != w.cluster {
			name = "restored " + name
		}
		if w.model || w.groups > 1 {
			s.process = s.machine.Start(name, func() int { return w.embed(s) })
		} else {
			s.process = w.launch(s.machine, name, "node", s.file, s.String())
		}
	}
}

// requireRunning fails if a server has ended by itself.
func (w *world) requireRunning(servers ...*server) {
	for _, s := range servers {
		if s.process != nil && !s.process.Alive() && !s.mayEnd {
			w.fail(ruleCrash, "a server has ended", fmt.Errorf("%s: %w", s.process.Name, w.await(s.process)))
		}
	}
}

// stop shuts servers down.
func (w *world) stop(servers ...*server) {
	w.end(servers, func(s *server) { s.process.Signal(syscall.SIGTERM) })
}

func (w *world) kill(servers ...*server) { w.end(servers, func(s *server) { s.process.Kill() }) }

func (w *world) cutPower(servers ...*server) {
	w.end(servers, func(s *server) { s.machine.CutPower() })
}

// end ends those of the servers that run, all at the same moment.
func (w *world) end(servers []*server, how func(*server)) {
	servers = slices.DeleteFunc(slices.Clone(servers), func(s *server) bool { return s.process == nil })
	w.requireRunning(servers...)
	for _, s := range servers {
		how(s)
	}
	for _, s := range servers {
		if err := w.await(s.process); s.process.Status != virtual.Killed && !s.mayEnd {
			w.require(err, ruleProgress, "a server's shutdown")
		}
		s.process, s.mayEnd = nil, false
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
