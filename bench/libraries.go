package main

import (
	"context"
	"errors"
	"net"

	"github.com/oarlock/oarlock/bench/limit"
	"github.com/oarlock/oarlock/bench/rivals"
	"github.com/oarlock/oarlock/config"
)

// openLibrary starts the worker's members of a library other than oarlock.
func (j job) openLibrary() (rivals.Cluster, error) {
	var ids []uint64
	for _, id := range j.IDs {
		ids = append(ids, uint64(id))
	}
	switch j.Kind {
	case "dragonboat":
		return rivals.StartDragonboat(j.Path, j.Endpoints, ids, max(1, j.Groups))
	case "etcd-raft":
		return rivals.StartEtcd(j.Path, j.Endpoints, ids[0])
	}
	return rivals.StartHashicorp(j.Path, j.Endpoints, ids[0])
}

func (j job) callLibrary(c rivals.Cluster, err error) (target, error) {
	if err != nil {
		return target{}, err
	}
	t := target{prepare: c.AwaitLeader, retries: c.Retries, close: c.Close}
	t.call = func(_ int, command []byte) error { return c.Propose(command) }
	if !j.Reads {
		return t, nil
	}
	t.readWithDeadline(j.Clients, func(ctx context.Context, _ int) error { return c.Query(ctx) })
	if err := c.AwaitLeader(); err != nil {
		return t, err
	}
	return t, c.Propose([]byte("first")) // The readers expect one write.
}

// largeWriteBytes is the size from which the disk's throughput limits the baseline.
const largeWriteBytes = 1024

// baselineOptions gives large writes as much log as oarlock keeps by default. A small file would be overwritten faster
// than the machine can copy one. Small writes gain nothing from that, and keep the small file, which is quicker to create.
func (j job) baselineOptions() limit.Options {
	if j.Bytes < largeWriteBytes {
		return limit.Options{}
	}
	defaults := config.Default().Snapshots
	return limit.Options{RetainBytes: defaults.LogBytes + defaults.KeepBytes}
}

type baselinePrimary struct{ *limit.Primary }

func (baselinePrimary) AwaitLeader() error { return nil }
func (baselinePrimary) Retries() uint64    { return 0 }

// openBaseline starts the primary as member 1, and a backup as any other member.
func (j job) openBaseline() (target, error) {
	id := uint64(j.IDs[0])
	dir := rivals.MemberDir(j.Path, id)
	if id != 1 {
		return j.openBaselineBackup(dir, j.Endpoints[id-1])
	}
	second, secondErr := rivals.Dial(j.Endpoints[1])
	third, thirdErr := rivals.Dial(j.Endpoints[2])
	if err := errors.Join(secondErr, thirdErr); err != nil {
		return target{}, err
	}
	primary, err := limit.Start(dir, [2]net.Conn{second, third}, j.baselineOptions())
	return j.callLibrary(baselinePrimary{primary}, err)
}

// openBaselineBackup listens only once its log is ready, so that no turn begins earlier.
func (j job) openBaselineBackup(dir, address string) (target, error) {
	backup, err := limit.OpenBackup(dir, j.baselineOptions())
	if err != nil {
		return target{}, err
	}
	listener, err := net.Listen("tcp", address)
	if err != nil {
		return target{}, err
	}
	conn, err := listener.Accept()
	if err != nil {
		return target{}, err
	}
	served := make(chan error, 1)
	go func() { served <- backup.Serve(conn) }()
	return target{close: func() error { return <-served }}, listener.Close()
}
