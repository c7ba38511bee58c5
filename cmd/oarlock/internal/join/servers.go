package join

import (
	"context"
	"fmt"
	"path/filepath"
	"strconv"
	"time"

	"github.com/oarlock/oarlock/client"
	"github.com/oarlock/oarlock/cmd/oarlock/internal/inspect"
	"github.com/oarlock/oarlock/config"
	"github.com/oarlock/oarlock/internal/remote"
	"github.com/oarlock/oarlock/raft"
)

// ask returns the status of the server at an address, with its default group.
func (r *Request) ask(conf *config.Config, address string, timeout time.Duration) (client.Status, error) {
	return inspect.Cluster{Config: conf, Dialer: r.Dialer(conf, r.ClientTLS), Limit: r.Timeout}.Ask(address, raft.DefaultGroup, timeout)
}

// refuseRunning fails if a server with the new id answers at the address. Two running servers must never share an id.
func (r *Request) refuseRunning(conf *config.Config, address string) error {
	status, err := r.ask(conf, address, min(r.Timeout, inspect.StatusTimeout))
	if err == nil && status.Server == r.ID {
		return fmt.Errorf("server %d is running at %s; a new server needs an id that has never been used; to replace "+
			"the store of server %d, stop that server first", r.ID, address, r.ID)
	}
	return nil // Any failure to connect is fine: it means that no such server runs there.
}

// mayBeMember reports whether the cluster has the server's id, or cannot be asked. After a restore, the file lists servers
// that are not members.
func (r *Request) mayBeMember(conf *config.Config) bool {
	cluster := inspect.Cluster{Config: conf, Dialer: r.Dialer(conf, r.ClientTLS), Limit: r.Timeout}
	for a := range cluster.AskEach(conf.ClientAddresses(), raft.DefaultGroup, min(r.Timeout, inspect.StatusTimeout)) {
		if g, ok := a.Group(raft.DefaultGroup); ok && g.Born && !g.Removed {
			_, member := g.Membership.Membership.Member(r.ID)
			return member
		}
	}
	return true
}

// fetchConfig builds a configuration from the cluster id and the members that the server at --from reports.
func (r *Request) fetchConfig() (*config.Config, error) {
	conf := config.Default()
	clientAddresses, err := r.fetchClientAddresses(conf)
	if err != nil {
		return nil, fmt.Errorf("asking %s: %w", r.From, r.explainTLS(err))
	}
	status, err := r.ask(conf, r.From, r.Timeout)
	if err != nil {
		return nil, fmt.Errorf("asking %s: %w", r.From, err)
	}
	conf.Cluster = status.Cluster
	for _, g := range status.Groups {
		if g.Group != raft.DefaultGroup {
			continue
		}
		for _, m := range g.Membership.Membership.Members() {
			data := filepath.Join("data", strconv.FormatUint(uint64(m.ID), 10))
			conf.Members = append(withoutMember(conf.Members, m.ID), config.Member{ID: m.ID, Address: m.Address, Data: data})
		}
	}
	if len(conf.Members) == 0 {
		return nil, fmt.Errorf("server %d at %s does not know the members yet: it is not a member itself, or the "+
			"cluster has not been bootstrapped; specify a different server with --from", status.Server, r.From)
	}
	if r.ClientTLS.Enabled() {
		addClientAddresses(conf, status.Server, r.From, clientAddresses)
	}
	return conf, nil
}

// addClientAddresses records the members' client addresses, because with TLS a client cannot connect to a peer address.
// known holds the addresses reported by the server that was queried.
func addClientAddresses(conf *config.Config, asked raft.ServerID, from string, known map[raft.ServerID]string) {
	for i := range conf.Members {
		m := &conf.Members[i]
		if m.ID == asked {
			m.ClientAddress = from
		} else if known[m.ID] != m.Address {
			m.ClientAddress = known[m.ID]
		}
	}
}

// fetchClientAddresses asks the server at --from for the client addresses of all members.
func (r *Request) fetchClientAddresses(conf *config.Config) (map[raft.ServerID]string, error) {
	ctx, cancel := context.WithTimeout(context.Background(), r.Timeout)
	defer cancel()
	server := remote.Stream{Dialer: r.Dialer(conf, r.ClientTLS), Address: r.From, SilenceMax: r.Timeout}
	server.Dialer.DialTimeout = r.Timeout
	if err := server.Connect(ctx); err != nil {
		return nil, err
	}
	defer server.Close()
	addresses := make(map[raft.ServerID]string, len(server.Hello.Members))
	for _, m := range server.Hello.Members {
		addresses[raft.ServerID(m.ID)] = m.Address
	}
	return addresses, nil
}
