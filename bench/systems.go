package main

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"

	"github.com/oarlock/oarlock"
	"github.com/oarlock/oarlock/bench/rivals"
	"github.com/oarlock/oarlock/client"
	"github.com/oarlock/oarlock/config"
)

// starter starts the processes of a system, and stores them in the cluster. They need not be ready when it returns.
type starter func(site, *cluster, load) error

// site is the place of one system in a trial.
type site struct {
	*trial
	from   *checkout
	system string
}

func (s site) path(name string) string { return filepath.Join(s.data, s.system, name) }

func (s site) serverName(id oarlock.ServerID) string { return fmt.Sprintf("%s.%d", s.system, id) }

func (s site) startWorker(name string, j job) (*process, error) {
	if err := s.from.build(s.ctx, &s.from.worker, "bench", "bench", "."); err != nil {
		return nil, err
	}
	addresses, err := rivals.FreeAddresses(1)
	if err != nil {
		return nil, err
	}
	j.Pprof = addresses[0]
	text, err := json.Marshal(j)
	if err != nil {
		return nil, err
	}
	p, err := s.spawn(name, s.from.worker, workerCommand, string(text))
	if err == nil {
		p.pprof = j.Pprof
	}
	return p, err
}

// newConfig writes the file of a cluster with three servers, and formats their directories.
func (s site) newConfig(changes ...func(*config.Config)) (*config.Config, error) {
	c, err := config.Generate(3, "data", 4501)
	if err != nil {
		return nil, err
	}
	addresses, err := rivals.FreeAddresses(len(c.Members))
	if err != nil {
		return nil, err
	}
	for i := range c.Members {
		c.Members[i].Address = addresses[i]
	}
	for _, change := range changes {
		change(c)
	}
	if err := cmp.Or(os.MkdirAll(s.path(""), 0o700), c.Write(s.path("cluster.toml"))); err != nil {
		return nil, err
	}
	for _, m := range c.Members {
		err = cmp.Or(err, c.Format(m.ID))
	}
	return c, err
}

// A layout places the three members of a library in workers. The first worker makes the calls.
type layout [][]oarlock.ServerID

var (
	processEach = layout{{1}, {2}, {3}}
	oneProcess  = layout{{1, 2, 3}}
)

// startMembers starts the workers of a layout.
func (s site) startMembers(c *cluster, in layout, j job) (err error) {
	j.IDs = in[0]
	if c.worker, err = s.startWorker(s.system, j); err != nil {
		return err
	}
	j.load = load{Bytes: j.Bytes, Groups: j.Groups} // The others make no calls.
	for _, ids := range in[1:] {
		j.IDs = ids
		p, err := s.startWorker(s.serverName(ids[0]), j)
		if err != nil {
			return err
		}
		c.servers, c.members = append(c.servers, p), append(c.members, p)
	}
	return nil
}

// library runs three members of another library.
func library(kind string, in layout) starter {
	return func(s site, c *cluster, l load) error {
		addresses, err := rivals.FreeAddresses(rivals.MemberCount)
		if err != nil {
			return err
		}
		return s.startMembers(c, in, job{Kind: kind, Path: s.path(""), Endpoints: addresses, load: l})
	}
}

// embedded runs three nodes of oarlock, and calls the leader.
func embedded(kind string, in layout) starter {
	return func(s site, c *cluster, l load) error { return s.embed(c, in, job{Kind: kind, load: l}) }
}

// embeddedFollower runs three nodes of oarlock, and calls a follower.
func embeddedFollower(s site, c *cluster, l load) error {
	return s.embed(c, processEach, job{Kind: "node", AtFollower: true, load: l})
}

func (s site) embed(c *cluster, in layout, j job) error {
	conf, err := s.newConfig()
	if err != nil {
		return err
	}
	j.Path = conf.Path()
	return s.startMembers(c, in, j)
}

// pythonMembers starts a worker for each member. Only the first gets turns.
func pythonMembers(kind string) starter {
	return func(s site, c *cluster, l load) error {
		text, textErr := json.Marshal(l)
		conf, err := s.newConfig()
		if err = cmp.Or(textErr, err); err != nil {
			return err
		}
		all := make(processes, len(conf.Members))
		for i, m := range conf.Members {
			all[i], err = s.spawnPython(s.serverName(m.ID), "bindings/worker.py", conf.Path(), string(text), kind, fmt.Sprintf("%d", m.ID),
				conf.Members[0].Address, conf.Members[1].Address, conf.Members[2].Address)
			if err != nil {
				return err
			}
		}
		c.worker, c.servers = all[0], all[1:]
		c.polls = kind == "pysyncobj"
		return nil
	}
}

// spawnPython runs a script with the library and the Python package of the site's checkout.
func (s site) spawnPython(name string, args ...string) (*process, error) {
	lib, err := s.from.libraryDir()
	if err != nil {
		return nil, err
	}
	python := filepath.Join(s.own.root, "build/venv/bin/python")
	if _, err := os.Stat(python); err != nil {
		return nil, fmt.Errorf("run `sh scripts/python.sh venv`: %w", err)
	}
	command := []string{
		"env", "OARLOCK_LIBRARY=" + lib + "/liboarlock.so.1", "PYTHONPATH=" + s.from.root + "/bindings/python",
		"PYTHONDONTWRITEBYTECODE=", "PYTHONPYCACHEPREFIX=" + s.own.root + "/build/bench/bytecode", python,
	}
	return s.spawn(name, append(command, args...)...)
}

func cCounter(s site, c *cluster, l load) error { return s.startC(c, l, false) }
func cOnDisk(s site, c *cluster, l load) error  { return s.startC(c, l, true) }

func (s site) startC(c *cluster, l load, onDisk bool) error {
	lib, libErr := s.from.libraryDir()
	conf, err := s.newConfig()
	if err = cmp.Or(libErr, err); err != nil {
		return err
	}
	err = execute(s.ctx, "gcc", "-std=gnu11", "-O2", "-pthread", "-I"+s.from.root+"/bindings/c/include", "bindings/worker.c",
		"-L"+lib, "-loarlock", "-Wl,-rpath,"+lib, "-o", s.path("worker"))
	if err == nil {
		c.worker, err = s.spawn(s.system, s.path("worker"), conf.Path(), fmt.Sprint(l.Clients), fmt.Sprint(l.Async), fmt.Sprint(l.Reads),
			fmt.Sprint(onDisk))
	}
	return err
}

// nodes is a cluster of `oarlock node` processes.
type nodes struct {
	site
	config  *config.Config
	servers processes
}

func (s site) startNodes(changes ...func(*config.Config)) (n *nodes, err error) {
	if err := s.from.build(s.ctx, &s.from.oarlock, "oarlock", ".", "./cmd/oarlock"); err != nil {
		return nil, err
	}
	if !s.write { // The published figures come from servers without a monitoring port, which is the default.
		changes = append(changes, func(c *config.Config) {
			host, _, _ := strings.Cut(c.Members[0].Address, ":")
			c.Metrics = config.Metrics{Listen: host + ":1460{id}", Profiles: true}
		})
	}
	n = &nodes{site: s}
	if n.config, err = s.newConfig(changes...); err != nil {
		return nil, err
	}
	return n, cmp.Or(n.start(1), n.start(2), n.start(3))
}

func (n *nodes) start(id oarlock.ServerID) error {
	number := fmt.Sprintf("%d", id)
	p, err := n.spawn(n.serverName(id), n.from.oarlock, "node", n.config.Path(), number)
	if err == nil {
		p.pprof, n.servers = strings.ReplaceAll(n.config.Metrics.Listen, "{id}", number), append(n.servers, p)
	}
	return err
}

// newClient uses the first server's certificate or the secret, if the cluster has one.
func newClient(c *config.Config) (*client.Client, error) {
	dial, err := c.ClientDial(c.TLSFor(c.Members[0]))
	if err != nil {
		return nil, err
	}
	return client.New(client.Options{Addresses: c.ClientAddresses(), Cluster: c.Cluster, Dial: dial})
}

// shardSet is the name of the set that the workers call.
const shardSet = "bench"

func (n *nodes) createShards(name string, count int) error {
	c, err := newClient(n.config)
	if err != nil {
		return err
	}
	ctx, cancel := context.WithTimeout(n.ctx, 3*answerTimeout)
	defer cancel()
	if _, err = c.CreateShards(ctx, name, client.ShardOptions{Kind: "kv", Count: count}); err == nil {
		err = c.Balance(ctx, client.BalanceOptions{})
	}
	return errors.Join(err, c.Close())
}

// sharded calls servers through one client. They have a set with that many shards, or with a count of 0 only group 1.
func sharded(count int) starter {
	return func(s site, c *cluster, l load) error {
		n, err := s.startNodes()
		kind := "store"
		if err == nil && count > 0 {
			kind, err = "shards", n.createShards(shardSet, count)
		}
		if err != nil {
			return err
		}
		c.servers = n.servers
		c.worker, err = s.startWorker(s.system, job{Kind: kind, Path: n.config.Path(), Connections: 1, Keys: 16384, load: l})
		return err
	}
}

// storeJob gives ten clients one connection, as in https://etcd.io/docs/v3.6/op-guide/performance/.
func storeJob(kind, path string, l load) job {
	return job{Kind: kind, Path: path, Connections: (l.Clients + 9) / 10, Keys: 1000, load: l}
}

func oarlockServers(s site, c *cluster, l load) error { return s.startStore(c, l) }

// protectedServers is like oarlockServers, with the credentials that protect creates.
func protectedServers(protect func(site, *config.Config) error) starter {
	return func(s site, c *cluster, l load) error {
		var protectErr error
		err := s.startStore(c, l, func(conf *config.Config) { protectErr = protect(s, conf) })
		return cmp.Or(protectErr, err)
	}
}

func (s site) startStore(c *cluster, l load, changes ...func(*config.Config)) error {
	n, err := s.startNodes(changes...)
	if err == nil {
		c.servers = n.servers
		c.worker, err = s.startWorker(s.system, storeJob("store", n.config.Path(), l))
	}
	return err
}

func (t *trial) buildEtcd() error {
	return t.own.build(t.ctx, &t.own.etcd, "etcd", "bench", "go.etcd.io/etcd/server/v3")
}

// startEtcd starts one of three members with default settings, as in
// https://etcd.io/docs/v3.6/op-guide/clustering/#static. Three addresses for peers are followed by three for clients.
func (s site) startEtcd(a []string, i int) (*process, error) {
	members := fmt.Sprintf("m0=http://%s,m1=http://%s,m2=http://%s", a[0], a[1], a[2])
	name, peers, clients := fmt.Sprint("m", i), "http://"+a[i], "http://"+a[i+3]
	return s.spawn(name, s.own.etcd, "--name", name, "--data-dir", s.path(name), "--log-level", "error",
		"--listen-peer-urls", peers, "--initial-advertise-peer-urls", peers, "--listen-client-urls", clients,
		"--advertise-client-urls", clients, "--initial-cluster", members, "--initial-cluster-state", "new")
}

func etcdServers(s site, c *cluster, l load) error {
	if err := s.buildEtcd(); err != nil {
		return err
	}
	a, err := rivals.FreeAddresses(6)
	if err != nil {
		return err
	}
	for i := range 3 {
		p, err := s.startEtcd(a, i)
		if err != nil {
			return err
		}
		c.servers = append(c.servers, p)
	}
	j := storeJob("etcd", "", l)
	j.Endpoints = a[3:]
	c.worker, err = s.startWorker(s.system, j)
	return err
}
