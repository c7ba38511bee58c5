package main

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"slices"
	"strings"
	"syscall"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
	"go.uber.org/zap"

	"github.com/oarlock/oarlock"
	"github.com/oarlock/oarlock/bench/rivals"
	"github.com/oarlock/oarlock/client"
	"github.com/oarlock/oarlock/config"
	"github.com/oarlock/oarlock/raft"
)

// stepTimeout ends a step of an operator that hangs.
const stepTimeout = 4 * time.Minute

// deployment is three servers that can be stopped and started, and a worker that calls them at a steady rate. Servers are
// numbered from 0.
type deployment struct {
	site
	job     job // of the caller; its kind also selects the servers
	servers processes
	caller  *process
	timeout time.Duration // replaces stepTimeout
	starts  []float64     // the seconds until each restarted server was ready

	config *config.Config // nil for etcd
	client *client.Client

	etcd          *clientv3.Client // nil for oarlock
	etcdAddresses []string
}

// setup has the settings of oarlock that differ from the defaults.
type setup struct {
	tls, leases bool
	shards      int
}

// deploy calls work once the caller has written all its keys.
func (s site) deploy(j job, with setup, work func(*deployment) error) (err error) {
	d := &deployment{site: s, job: j, servers: make(processes, 3)}
	if j.Kind == "etcd" {
		err = d.prepareEtcd()
	} else {
		err = d.prepareOarlock(with)
	}
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, d.close()) }()
	if err := cmp.Or(d.start(0), d.start(1), d.start(2)); err != nil {
		return err
	}
	if _, err := d.awaitReady(); err != nil {
		return err
	}
	if with.shards > 0 {
		if err := (&nodes{site: s, config: d.config}).createShards(shardSet, with.shards); err != nil {
			return err
		}
	}
	if err := d.startCaller(); err != nil {
		return err
	}
	return work(d)
}

func (d *deployment) close() error {
	if d.etcd != nil {
		return d.etcd.Close()
	}
	return d.client.Close()
}

func (d *deployment) prepareEtcd() (err error) {
	if err := d.buildEtcd(); err != nil {
		return err
	}
	if d.etcdAddresses, err = rivals.FreeAddresses(6); err != nil {
		return err
	}
	d.job.Endpoints = d.etcdAddresses[3:]
	d.etcd, err = clientv3.New(clientv3.Config{Endpoints: d.job.Endpoints, Logger: zap.NewNop()})
	return err
}

func (d *deployment) prepareOarlock(with setup, changes ...func(*config.Config)) (err error) {
	if d.job.Records == 0 {
		if err := d.from.build(d.ctx, &d.from.oarlock, "oarlock", ".", "./cmd/oarlock"); err != nil {
			return err
		}
	}
	var certsErr error
	d.config, err = d.newConfig(func(c *config.Config) {
		for _, change := range changes {
			change(c)
		}
		if d.job.Disk {
			selectDisk(c)
		}
		if with.leases {
			c.Timing.ClockDriftPPM = 200
		}
		if with.tls {
			certsErr = d.useTLS(c)
		}
	})
	if err = cmp.Or(certsErr, err); err != nil {
		return err
	}
	d.job.Path = d.config.Path()
	d.client, err = newClient(d.config)
	return err
}

func (s site) useTLS(c *config.Config) error {
	var members []string
	for i, m := range c.Members {
		c.Members[i].ClientAddress = m.Address
		members = append(members, fmt.Sprintf("%d@%s", m.ID, m.Address))
	}
	c.TLS = config.TLS{Certificate: "server-{id}.crt", Key: "server-{id}.key", Authorities: "ca.crt"}
	return execute(s.ctx, s.from.oarlock, "certs", s.path(""), "--cluster", c.Cluster.String(), "--members", strings.Join(members, ","))
}

func (s site) useSecret(c *config.Config) error {
	line, err := exec.CommandContext(s.ctx, s.from.oarlock, "secret").Output()
	c.SecretFile = s.path("secret")
	return cmp.Or(err, os.MkdirAll(s.path(""), 0o700), os.WriteFile(s.path("secret"), line, 0o600))
}

func (d *deployment) start(server int) (err error) {
	id, j := oarlock.ServerID(server+1), d.job
	j.IDs = []oarlock.ServerID{id}
	switch j.Kind {
	case "etcd":
		d.servers[server], err = d.startEtcd(d.etcdAddresses, server)
	case "python":
		d.servers[server], err = d.startPython(d.serverName(id), j)
	case "fleet":
		j.Kind = "fleet-server"
		d.servers[server], err = d.startWorker(d.serverName(id), j)
	default:
		d.servers[server], err = d.spawn(d.serverName(id), d.from.oarlock, "node", j.Path, fmt.Sprint(server+1))
	}
	return err
}

func (d *deployment) startPython(name string, j job) (*process, error) {
	text, err := json.Marshal(j)
	if err != nil {
		return nil, err
	}
	return d.spawnPython(name, "bindings/fleet.py", string(text))
}

// startCaller returns when the caller is ready.
func (d *deployment) startCaller() (err error) {
	if d.job.Kind == "python" {
		d.caller, err = d.startPython(d.system, d.job)
	} else {
		d.caller, err = d.startWorker(d.system, d.job)
	}
	if err != nil {
		return err
	}
	return failed(d.callDuring(0, func() error { return nil }))
}

// callDuring makes calls from a margin before work until a margin after it.
func (d *deployment) callDuring(margin time.Duration, work func() error) (p period, err error) {
	if err := d.caller.ask(&p); err != nil {
		return p, err
	}
	time.Sleep(margin)
	if err := work(); err != nil {
		return p, err
	}
	time.Sleep(margin)
	err = d.caller.ask(&p)
	if p.Failed > 0 {
		fmt.Printf("%s, %s: %d calls have failed, for example with: %s\n", d.name, d.system, p.Failed, p.Error)
	}
	return p, err
}

// stop returns when the server's process has ended.
func (d *deployment) stop(server int, with syscall.Signal) error {
	p := d.servers[server]
	if err := p.command.Process.Signal(with); err != nil {
		return p.failure(err)
	}
	select {
	case <-p.ended:
		return nil
	case <-time.After(stepTimeout):
		return p.failure(errors.New("it does not stop"))
	}
}

// restartAll restarts one server after another, as docs/operate/running.md teaches.
func (d *deployment) restartAll() error { return d.restartWithPauses(0) }

func (d *deployment) restartWithPauses(pause time.Duration) error {
	for server := range d.servers {
		if err := d.stop(server, syscall.SIGTERM); err != nil {
			return err
		}
		began := time.Now()
		if err := d.start(server); err != nil {
			return err
		}
		if _, err := d.awaitReady(); err != nil {
			return err
		}
		d.starts = append(d.starts, time.Since(began).Seconds())
		time.Sleep(pause)
	}
	return nil
}

// step runs a step of an operator.
func (d *deployment) step(do func(context.Context) error) error {
	ctx, cancel := context.WithTimeout(d.ctx, cmp.Or(d.timeout, stepTimeout))
	defer cancel()
	return do(ctx)
}

func (d *deployment) backUp(ctx context.Context) error {
	if d.etcd == nil {
		return failed(d.client.BackupFile(ctx, d.path("backup"), client.BackupOptions{}))
	}
	stream, err := d.etcd.Snapshot(ctx)
	if err != nil {
		return err
	}
	return errors.Join(writeSynced(d.path("backup"), stream), stream.Close())
}

func (d *deployment) takeSnapshots(ctx context.Context) error {
	for _, m := range d.config.Members {
		if _, err := d.client.TakeSnapshot(ctx, m.Address); err != nil {
			return err
		}
	}
	return nil
}

func (d *deployment) checkStates(ctx context.Context) error {
	result, err := d.client.Check(ctx, client.CheckNow)
	if err == nil && !result.Agrees() {
		err = fmt.Errorf("the replicas do not agree: %+v", result)
	}
	return err
}

// peakBytes returns the largest resident set that a server has had since its start.
func (d *deployment) peakBytes() (peak int64, err error) {
	var m meter
	for _, server := range d.servers {
		peak = max(peak, m.usage(processes{server}).peakBytes)
	}
	return peak, m.err
}

// withLogs ends the servers, and adds their logs to an error.
func (d *deployment) withLogs(err error) error {
	for _, p := range d.servers {
		if p != nil {
			err = p.failure(err)
		}
	}
	return err
}

// replica is what one server reports of one group.
type replica struct {
	term, commit, applied uint64
	hasLeader, leads      bool
}

func (d *deployment) replicas(ctx context.Context, server int) (map[raft.GroupID]replica, error) {
	if d.etcd != nil {
		s, err := d.etcd.Status(ctx, d.job.Endpoints[server])
		if err != nil {
			return nil, err
		}
		return map[raft.GroupID]replica{raft.DefaultGroup: {s.RaftTerm, s.RaftIndex, s.RaftAppliedIndex, s.Leader != 0, s.Leader == s.Header.MemberId}}, nil
	}
	s, err := d.client.ServerStatus(ctx, d.config.Members[server].Address)
	all := map[raft.GroupID]replica{}
	for _, g := range s.Groups {
		all[g.Group] = replica{uint64(g.Term), uint64(g.Commit), uint64(g.Applied), g.Leader != 0, g.Leader == s.Server}
	}
	return all, err
}

// leadership describes the leaders of all groups.
type leadership struct {
	leader int    // the server that leads the most groups
	terms  uint64 // the sum of the groups' terms
}

// awaitReady returns when every server follows a leader in every group, and has executed the entries that were committed
// when all servers first answered.
func (d *deployment) awaitReady() (l leadership, err error) {
	var commits map[raft.GroupID]uint64
	err = d.step(func(ctx context.Context) error {
		return retryUntilDone(ctx, func() (err error) {
			all := make([]map[raft.GroupID]replica, len(d.servers))
			for server := range all {
				if all[server], err = d.replicas(ctx, server); err != nil {
					return err
				}
			}
			if commits == nil {
				commits = highestCommits(all)
			}
			l, err = checkReady(all, commits)
			return err
		})
	})
	if err != nil {
		err = d.withLogs(err)
	}
	return l, err
}

func highestCommits(servers []map[raft.GroupID]replica) map[raft.GroupID]uint64 {
	commits := map[raft.GroupID]uint64{raft.DefaultGroup: 0}
	for _, replicas := range servers {
		for group, r := range replicas {
			commits[group] = max(commits[group], r.commit)
		}
	}
	return commits
}

func checkReady(servers []map[raft.GroupID]replica, commits map[raft.GroupID]uint64) (l leadership, err error) {
	led := make([]int, len(servers))
	for group, commit := range commits {
		term := servers[0][group].term
		for server, replicas := range servers {
			r := replicas[group]
			if !r.hasLeader || r.term != term || r.applied < commit {
				return l, fmt.Errorf("server %d is not ready in group %d: %+v", server+1, group, r)
			}
			if r.leads {
				led[server]++
			}
		}
		l.terms += term
	}
	l.leader = slices.Index(led, slices.Max(led))
	return l, nil
}
