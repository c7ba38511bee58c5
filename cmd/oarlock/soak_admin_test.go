package main

import (
	"context"
	"errors"
	"fmt"
	"net"
	"os/exec"
	"slices"

	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock/client"
	"github.com/oarlock/oarlock/config"
	"github.com/oarlock/oarlock/raft"
)

// The functions in this file connect to servers directly, so the injected network faults do not affect them.

// dialDirect connects to a server's own client listener, bypassing its proxy.
func (s *soak) dialDirect(ctx context.Context, address string) (net.Conn, error) {
	if s.certificates == nil {
		return new(net.Dialer).DialContext(ctx, "tcp", address)
	}
	dial, err := config.ClientDial(s.certificates.clients)
	if err != nil {
		return nil, err
	}
	return dial(ctx, address)
}

// withAdminClient calls the function with a client of all members.
func (s *soak) withAdminClient(request func(cl *client.Client) error) error {
	return s.withClientOf(s.conf.ClientAddresses(), request)
}

// withClientOf calls the function with a client of the given servers.
func (s *soak) withClientOf(servers map[raft.ServerID]string, request func(cl *client.Client) error) error {
	cl, err := client.New(client.Options{Addresses: servers, Cluster: s.cluster, Sessionless: true, Dial: s.dialDirect})
	if err != nil {
		return err
	}
	return errors.Join(request(cl), cl.Close())
}

// status returns the status of one server.
func (s *soak) status(id raft.ServerID) (status client.Status, err error) {
	ctx, cancel := context.WithTimeout(s.t.Context(), probeTimeout)
	defer cancel()
	err = s.withClientOf(map[raft.ServerID]string{id: s.member(id).ClientAddress}, func(cl *client.Client) (err error) {
		status, err = cl.Status(ctx)
		return err
	})
	return status, err
}

// group returns one server's status of the default group.
func (s *soak) group(id raft.ServerID) (client.GroupStatus, error) {
	status, err := s.status(id)
	if err != nil || len(status.Groups) != 1 {
		return client.GroupStatus{}, errors.Join(err, fmt.Errorf("server %d has %d groups", id, len(status.Groups)))
	}
	return status.Groups[0], nil
}

// asMember returns the id, address and store of a running server, for use in a membership change.
func (s *soak) asMember(id raft.ServerID) raft.Member {
	s.t.Helper()
	m := raft.Member{ID: id, Address: s.member(id).Address}
	eventually(s.t, fmt.Sprintf("server %d says which store it has", id), func() error {
		status, err := s.status(id)
		m.Store = status.Store
		return err
	})
	return m
}

// requireEqualStates waits until all members have applied the same entries, and checks that their states are equal.
func (s *soak) requireEqualStates() {
	s.t.Helper()
	d := demoCluster{}
	for _, m := range s.conf.Members {
		o := client.Options{Servers: []string{m.ClientAddress}, Cluster: s.cluster, Sessionless: true, Dial: s.dialDirect}
		direct, err := client.New(o)
		require.NoError(s.t, err)
		defer s.closeClient(direct)
		d.processes = append(d.processes, &demoProcess{member: m, client: direct})
	}
	ctx, cancel := context.WithTimeout(s.t.Context(), testTimeout)
	defer cancel()
	states, err := d.collectStates(ctx)
	require.NoError(s.t, err)
	for _, one := range states {
		require.Equal(s.t, states[0].hash, one.hash, "servers %d and %d differ", states[0].server, one.server)
	}
}

// start runs a member as a process.
func (s *soak) start(id raft.ServerID) {
	s.t.Helper()
	s.startWith(id, exec.Command(s.program, "node", s.path, formatID(id)))
}

// startWith starts a member with the given command, which must exec `oarlock node`.
func (s *soak) startWith(id raft.ServerID, cmd *exec.Cmd) {
	s.t.Helper()
	s.logs = append(s.logs, s.testCluster.startWith(id, cmd).log)
	s.net.owners.register(id, cmd.Process.Pid)
}

// join formats a server that the configuration already lists.
func (s *soak) join(id raft.ServerID) {
	s.t.Helper()
	oarlock(s.t, s.withTLSFlags("join", s.path, formatID(id))...).succeeds(s.t)
}

// withTLSFlags appends the flags that name the clients' certificate to the arguments of a command.
func (s *soak) withTLSFlags(args ...string) []string {
	if s.certificates == nil {
		return args
	}
	files := s.certificates.clients
	return append(slices.Clip(args), "--tls-certificate", files.Certificate, "--tls-key", files.Key,
		"--tls-authorities", files.Authorities)
}
