package main

import (
	"cmp"
	"context"
	"fmt"
	"strings"

	clientv3 "go.etcd.io/etcd/client/v3"
	"go.uber.org/zap"

	"github.com/oarlock/oarlock/bench/rivals"
	"github.com/oarlock/oarlock/client"
	"github.com/oarlock/oarlock/config"
	"github.com/oarlock/oarlock/statemachine/kv"
)

// slowAddresses holds the addresses of four servers. Each has one to listen on, and one at which the others reach it.
type slowAddresses struct{ listen, exposed []string }

func (s slowSite) newAddresses() (a slowAddresses, err error) {
	a.listen, err = rivals.FreeAddresses(4)
	a.exposed = make([]string, len(a.listen))
	for i := 0; i < len(a.listen) && err == nil; i++ {
		a.exposed[i], err = s.network.expose(i+1, a.listen[i])
	}
	return a, err
}

type slowOarlock struct {
	slowSite
	slowAddresses
	config *config.Config
	client *client.Client
}

func (o *slowOarlock) start() (err error) {
	if o.slowAddresses, err = o.newAddresses(); err != nil {
		return err
	}
	o.config, err = o.newConfig(func(c *config.Config) {
		for i := range c.Members {
			c.Members[i].Listen, c.Members[i].Address = o.listen[i], o.exposed[i]
		}
	})
	if err != nil {
		return err
	}
	if err := cmp.Or(o.startMember(1), o.startMember(2), o.startMember(3)); err != nil {
		return err
	}
	o.client, err = newClient(o.config)
	return err
}

func (o *slowOarlock) startMember(server int) error {
	return o.startServer(server, o.from.oarlock, "node", o.config.Path(), fmt.Sprint(server))
}

func (o *slowOarlock) status(ctx context.Context, server int) (term uint64, leads bool, err error) {
	s, err := o.client.ServerStatus(ctx, o.listen[server-1])
	if err != nil || len(s.Groups) == 0 {
		return 0, false, err
	}
	return uint64(s.Groups[0].Term), s.Groups[0].Leader == s.Server, nil
}

func (o *slowOarlock) useLeader(int) {} // The client follows the leader by itself.

func (o *slowOarlock) put(ctx context.Context, key string, value []byte) error {
	return failed(o.client.Propose(ctx, kv.Put([]byte(key), value)))
}

func (o *slowOarlock) addMember(ctx context.Context) error {
	m := config.Member{ID: 4, Listen: o.listen[3], Address: o.exposed[3], Data: "data/4"}
	if err := cmp.Or(o.config.AddMember(m), o.config.FormatJoining(m.ID), o.startMember(4)); err != nil {
		return err
	}
	// The command refuses a server that does not answer yet.
	if err := retryUntilDone(ctx, func() error { return failed(o.client.ServerStatus(ctx, m.Listen)) }); err != nil {
		return err
	}
	return execute(ctx, o.from.oarlock, "member", "add", o.config.Path(), "4", "--timeout", slowTimeout.String())
}

func (o *slowOarlock) close() error { return o.client.Close() }

type slowEtcd struct {
	slowSite
	slowAddresses
	endpoints []string
	client    *clientv3.Client
}

func (e *slowEtcd) start() (err error) {
	if e.slowAddresses, err = e.newAddresses(); err != nil {
		return err
	}
	if e.endpoints, err = rivals.FreeAddresses(4); err != nil {
		return err
	}
	if err := cmp.Or(e.startMember(1, 3, "new"), e.startMember(2, 3, "new"), e.startMember(3, 3, "new")); err != nil {
		return err
	}
	e.client, err = clientv3.New(clientv3.Config{Endpoints: e.endpoints[:3], Logger: zap.NewNop()})
	return err
}

func (e *slowEtcd) startMember(server, servers int, state string) error {
	var members []string
	for i, address := range e.exposed[:servers] {
		members = append(members, fmt.Sprintf("m%d=http://%s", i+1, address))
	}
	name, clients := fmt.Sprint("m", server), "http://"+e.endpoints[server-1]
	return e.startServer(server, e.own.etcd, "--name", name, "--data-dir", e.path(name), "--log-level", "error",
		"--listen-peer-urls", "http://"+e.listen[server-1], "--initial-advertise-peer-urls", "http://"+e.exposed[server-1],
		"--listen-client-urls", clients, "--advertise-client-urls", clients,
		"--initial-cluster", strings.Join(members, ","), "--initial-cluster-state", state)
}

func (e *slowEtcd) status(ctx context.Context, server int) (term uint64, leads bool, err error) {
	s, err := e.client.Status(ctx, e.endpoints[server-1])
	if err != nil {
		return 0, false, err
	}
	return s.RaftTerm, s.Leader == s.Header.MemberId, nil
}

func (e *slowEtcd) useLeader(server int) { e.client.SetEndpoints(e.endpoints[server-1]) }

func (e *slowEtcd) put(ctx context.Context, key string, value []byte) error {
	return failed(e.client.Put(ctx, key, string(value)))
}

// addMember adds a learner and promotes it, as in https://etcd.io/docs/v3.6/op-guide/runtime-configuration/.
func (e *slowEtcd) addMember(ctx context.Context) error {
	var added *clientv3.MemberAddResponse
	err := retryUntilDone(ctx, func() (err error) {
		added, err = e.client.MemberAddAsLearner(ctx, []string{"http://" + e.exposed[3]})
		return err
	})
	if err != nil {
		return err
	}
	if err := e.startMember(4, 4, "existing"); err != nil {
		return err
	}
	return retryUntilDone(ctx, func() error { return failed(e.client.MemberPromote(ctx, added.Member.ID)) })
}

func (e *slowEtcd) close() error { return e.client.Close() }
