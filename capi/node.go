package main

/*
#include "internal.h"
*/
import "C"

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"unsafe"

	"github.com/oarlock/oarlock/client"
	"github.com/oarlock/oarlock/config"
	"github.com/oarlock/oarlock/internal/launch"
	"github.com/oarlock/oarlock/internal/node"
	"github.com/oarlock/oarlock/internal/system/workdir"
	"github.com/oarlock/oarlock/raft"
	"github.com/oarlock/oarlock/server"
)

//export oargo_client_bootstrap
func oargo_client_bootstrap(h C.uintptr_t, timeout C.int64_t, task *C.struct_oar_task) {
	runOnClient(h, timeout, task, func(ctx context.Context, c *client.Client) C.oar_status {
		if err := c.Bootstrap(ctx); err != nil {
			return fail(withCNames(err), C.OAR_ERR_UNKNOWN)
		}
		return C.OAR_OK
	})
}

//export oargo_server_format
func oargo_server_format(conf C.uintptr_t, id C.uint64_t, joining C.bool, task *C.struct_oar_task) {
	runInBackground(task, func() C.oar_status {
		c, err := configOf(conf).validatedClone()
		if err != nil {
			return fail(err, C.OAR_ERR_CONFIG)
		}
		format := c.Format
		if joining {
			format = c.FormatJoining
		}
		if err = createParentDir(c, raft.ServerID(id)); err == nil {
			err = format(raft.ServerID(id))
		}
		return fail(err, C.OAR_ERR_IO)
	})
}

// createParentDir creates the directory that will contain a member's data directory.
func createParentDir(c *config.Config, id raft.ServerID) error {
	m, err := c.Member(id)
	if err != nil {
		return unknownServerError{err}
	}
	return os.MkdirAll(filepath.Dir(c.DataDir(m)), 0o700)
}

//export oargo_server_open_node
func oargo_server_open_node(
	n *C.oar_node_options, object *C.struct_oar_server_object, o *C.oar_server_options, out *C.uintptr_t,
) (status C.oar_status) {
	defer recoverAsStatus(&status)
	dir, err := filepath.Abs(C.GoString(n.data_dir)) // Resolve the path now: the application may change its working directory.
	if err != nil {
		return fail(err, C.OAR_ERR_IO)
	}
	member := launch.Options{
		Cluster: C.GoString(n.cluster), ID: raft.ServerID(n.id), Dir: dir, Insecure: n.flags&C.OAR_NODE_INSECURE != 0,
		Address: C.GoString(n.address), Listen: C.GoString(n.listen), ClientAddress: C.GoString(n.client_address),
		TLS:      config.TLS{Certificate: C.GoString(n.tls_certificate), Key: C.GoString(n.tls_key), Authorities: C.GoString(n.tls_authorities)},
		Settings: make(map[string]string),
		Node:     node.Options{DefaultGroupOnly: n.flags&C.OAR_NODE_DEFAULT_GROUP_ONLY != 0},
	}
	for _, setting := range callersItems(n.settings, n.setting_count) {
		key, value, _ := strings.Cut(C.GoString(setting), "=")
		member.Settings[key] = value
	}
	member.Name, member.SettingsFile = C.GoString(n.name), workdir.Absolute(C.GoString(n.settings_file))
	member.Secret = client.Secret(C.GoString(n.secret))
	member.NoBootstrap, member.InitialBackup = n.flags&C.OAR_NODE_NO_BOOTSTRAP != 0, C.GoString(n.initial_backup)
	if n.tags != nil {
		member.Tags = make(map[string]string)
	}
	for _, tag := range unsafe.Slice(n.tags, n.tag_count) { // The C half has replaced the pointer of an empty array.
		key, value, _ := strings.Cut(C.GoString(tag), "=")
		if _, repeated := member.Tags[key]; repeated {
			return fail(fmt.Errorf("oar_node_options.tags has the key %q twice", key), C.OAR_ERR_ARGUMENT)
		}
		member.Tags[key] = value
	}
	s, err := openServer(object, o, member)
	if err != nil {
		return fail(err, C.OAR_ERR_CONFIG)
	}
	s.startNode, s.closeTimeout = launch.Start, config.Default().Timing.CloseTimeout
	s.usePort(o)
	registerOpen(s)
	*out = s.newHandle()
	return C.OAR_OK
}

// checkCanCreateStore checks that the options have the fields required to create a store.
func (s *serverBinding) checkCanCreateStore() error {
	if s.options.Cluster == "" || s.options.Address == "" {
		return fmt.Errorf("%w: oar_node_options.cluster and oar_node_options.address are required to create or join a cluster", errArgument)
	}
	return nil
}

// createCluster starts the first servers of a cluster. A server that was opened with a configuration is rejected,
// because its later starts would take the initial members from that configuration, which may list different ones.
func (s *serverBinding) createCluster(create nodeStarter) error {
	if s.options.Base != nil {
		return fmt.Errorf("%w: the server was opened with a configuration; call oar_server_format or oar_server_restore, "+
			"and then oar_server_start", errWrongState)
	}
	if err := s.checkCanCreateStore(); err != nil {
		return err
	}
	return s.start(create)
}

// membersFromC returns the ids and addresses in a C array of members.
func membersFromC(members *C.oar_member, count C.size_t) (list []raft.Member) {
	for _, m := range unsafe.Slice(members, count) {
		list = append(list, raft.Member{ID: raft.ServerID(m.id), Address: C.GoString(m.address)})
	}
	return list
}

//export oargo_server_run
func oargo_server_run(h C.uintptr_t, members *C.oar_member, count C.size_t, flags C.uint32_t, task *C.struct_oar_task) {
	runTask(task, func() error {
		return serverOf(h).run(membersFromC(members, count), flags&C.OAR_JOIN_REPLACE_DISK != 0)
	}, C.OAR_ERR_CONFIG)
}

// run starts the server from a list of all members. It returns while the server may still wait for the others.
func (s *serverBinding) run(members []raft.Member, replaceDisk bool) error {
	if s.options.Base != nil {
		return fmt.Errorf("%w: the server was opened with a configuration; call oar_server_start", errWrongState)
	}
	if s.options.Cluster == "" && s.options.SettingsFile == "" {
		return fmt.Errorf("%w: oar_node_options.cluster is required with a list of members", errArgument)
	}
	return s.start(func(o launch.Options) (*node.Node, error) {
		o.ReplaceDisk, s.listed = replaceDisk, true
		n, err := launch.Run(s.closing, o, members...)
		if errors.Is(err, context.Canceled) {
			return nil, server.ErrClosed
		}
		return n, err
	})
}

//export oargo_server_create
func oargo_server_create(h C.uintptr_t, members *C.oar_member, count C.size_t, task *C.struct_oar_task) {
	runTask(task, func() error {
		initial := membersFromC(members, count)
		return serverOf(h).createCluster(func(o launch.Options) (*node.Node, error) { return launch.Create(o, initial...) })
	}, C.OAR_ERR_CONFIG)
}

//export oargo_server_create_from_backup
func oargo_server_create_from_backup(h C.uintptr_t, path *C.char, task *C.struct_oar_task) {
	runTask(task, func() error {
		return serverOf(h).createCluster(func(o launch.Options) (*node.Node, error) { return launch.Restore(o, C.GoString(path)) })
	}, C.OAR_ERR_CONFIG)
}

//export oargo_server_join
func oargo_server_join(h C.uintptr_t, servers *C.char, flags C.uint32_t, timeout C.int64_t, task *C.struct_oar_task) {
	runTask(task, func() error {
		ctx, cancel := timeoutContext(timeout)
		defer cancel()
		return serverOf(h).join(ctx, splitAddresses(servers), flags&C.OAR_JOIN_REPLACE_DISK != 0)
	}, C.OAR_ERR_CONFIG)
}

// join starts the server as a member of a running cluster. If the attempt fails, join closes the server: the state
// machine may have executed commands, and another start would execute them again.
func (s *serverBinding) join(ctx context.Context, addresses []string, replaceDisk bool) error {
	if err := s.checkCanCreateStore(); err != nil {
		return err
	}
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	defer context.AfterFunc(s.closing, cancel)()
	err := s.start(func(o launch.Options) (*node.Node, error) {
		o.ReplaceDisk = replaceDisk
		n, err := launch.Join(ctx, o, addresses...)
		if err == nil {
			return n, nil
		}
		closedByHost, timedOut := s.closing.Err() != nil, ctx.Err() != nil // Read these first: beginClose cancels both contexts.
		s.beginClose()                                                     // Close while s.start holds the lock, so that no other thread can start the server first.
		switch {
		case errors.Is(err, server.ErrStuck):
		case closedByHost:
			err = server.ErrClosed
		case timedOut: // The cause is not wrapped, because its status would take precedence over the timeout.
			err = fmt.Errorf("%w: the server is not a voter yet; join again: %s", errTimeout, err.Error())
		}
		return nil, err
	})
	if err == nil || s.node.Load() != nil {
		return err
	}
	return errors.Join(err, s.close())
}

//export oargo_server_leave
func oargo_server_leave(h C.uintptr_t, timeout C.int64_t, task *C.struct_oar_task) {
	runOnNode(h, timeout, task, C.OAR_ERR_IO, func(ctx context.Context, n *node.Node) error {
		if err := n.Remove(ctx, n.ID()); err != nil {
			return err
		}
		return serverOf(h).close()
	})
}

//export oargo_server_client
func oargo_server_client(
	h C.uintptr_t, o *C.oar_client_options, object *C.struct_oar_client_object, out *C.uintptr_t,
) (status C.oar_status) {
	defer recoverAsStatus(&status)
	s := serverOf(h)
	n, err := s.startedNode()
	if err != nil {
		return fail(err, C.OAR_ERR_ORDER)
	}
	status = openClient(o, object, out, func(options *client.Options) error {
		own := n.ClientOptions()
		options.Servers, options.Addresses, options.Cluster, options.Dial = own.Servers, own.Addresses, own.Cluster, own.Dial
		options.Group = cmp.Or(options.Group, own.Group)
		return nil
	})
	if status == C.OAR_OK {
		node.BindClient(clientOf(*out).client(), n.Server)
		clientOf(*out).parts = s.parts.retain() // The client may outlive the server, and still needs the application's network.
		clientOf(*out).inMemory = bool(s.object.in_cluster)
	}
	return status
}

// cAdvice replaces the Go names in the advice that package launch gives with the names in oarlock.h.
var cAdvice = strings.NewReplacer(
	"call Run", "call oar_server_run",
	"call Start", "call oar_server_start",
	"call Create or Join", "call oar_server_create or oar_server_join",
	"call Join", "call oar_server_join",
	"Options.ReplaceDisk", "OAR_JOIN_REPLACE_DISK",
	"with ReplaceDisk", "with OAR_JOIN_REPLACE_DISK",
	"Options.NoBootstrap", "OAR_NODE_NO_BOOTSTRAP",
	"set Options.Listen", "set oar_node_options.listen",
	"Options.Kinds", "oar_server_register_kind",
	"Options.Cluster", "oar_node_options.cluster",
	"Options.SettingsFile", "oar_node_options.settings_file", // This must precede its prefix.
	"Options.Settings", "oar_node_options.settings",
	"Options.Name", "oar_node_options.name",
	"Options.Tags", "oar_node_options.tags",
	"pebblestate: CacheBytes", "kv.cache_bytes",
	"Open in Go", "oar_server_open",
)

// rewordedError is an error with a different message.
type rewordedError struct {
	message string
	err     error
}

func (e rewordedError) Error() string { return e.message }
func (e rewordedError) Unwrap() error { return e.err }

// withCNames returns err with advice that a C programmer can follow. It returns nil for nil.
func withCNames(err error) error {
	if err == nil {
		return nil
	}
	return rewordedError{cAdvice.Replace(err.Error()), err}
}
