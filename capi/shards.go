package main

/*
#include "internal.h"
*/
import "C"

import (
	"context"
	"errors"
	"runtime/cgo"
	"unsafe"

	"github.com/oarlock/oarlock/client"
	"github.com/oarlock/oarlock/raft"
	"github.com/oarlock/oarlock/server"
)

// setBinding is the Go side of an oar_shards.
type setBinding struct {
	calls  *clientCalls
	shards *client.Shards
}

// setKey identifies a shard set. Group ids are never reused, so firstGroup distinguishes the set from an earlier set
// with the same name.
type setKey struct {
	name       string
	firstGroup raft.GroupID
}

// keepSet returns the handle of a shard set, creating the handle if needed. It stays valid until the client is freed.
func (b *clientCalls) keepSet(shards *client.Shards) cgo.Handle {
	key := setKey{shards.Name(), shards.Shard(0).ChosenGroup()}
	b.mu.Lock()
	defer b.mu.Unlock()
	if b.sets[key] == 0 {
		b.sets[key] = cgo.NewHandle(&setBinding{b, shards})
	}
	return b.sets[key]
}

// runOnCatalog runs a client operation on shard sets. Such an operation sends several requests. If hasEffect is set and
// the operation is interrupted, its outcome is therefore reported as unknown, regardless of the last request's error.
func runOnCatalog(
	h C.uintptr_t, timeout C.int64_t, task *C.struct_oar_task, hasEffect bool, call func(context.Context, *client.Client) error,
) {
	runOnClient(h, timeout, task, func(ctx context.Context, c *client.Client) C.oar_status {
		if clientOf(h).inMemory {
			return fail(errors.New("a cluster in memory runs no shards: start ordinary servers with log.kind set to memory"), C.OAR_ERR_UNSUPPORTED)
		}
		err := call(ctx, c)
		if err == nil {
			return C.OAR_OK
		}
		f := newFailure(withCNames(err), C.OAR_ERR_UNKNOWN)
		switch {
		case f.status == C.OAR_ERR_NO_SHARDS || f.status == C.OAR_ERR_SHARDS_EXIST || f.status == C.OAR_ERR_PLACEMENT:
		case f.status == C.OAR_ERR_MALFORMED:
			f.status, f.cause = C.OAR_ERR_ARGUMENT, C.OAR_ERR_ARGUMENT
		case hasEffect && (errors.Is(err, server.ErrClosed) || errors.Is(context.Cause(ctx), server.ErrClosed)):
			f.status, f.cause = C.OAR_ERR_UNKNOWN, C.OAR_ERR_CLOSED
		case hasEffect && ctx.Err() != nil:
			f.status, f.cause = C.OAR_ERR_UNKNOWN, C.OAR_ERR_TIMEOUT
		case !hasEffect:
			f = asReadFailure(f)
		}
		return f.setLastError()
	})
}

// oargo_client_shards creates a shard set or, if create is nil, looks it up.
//
//export oargo_client_shards
func oargo_client_shards(
	h C.uintptr_t, name *C.char, create *C.oar_shard_options, timeout C.int64_t, found *C.oar_shard_options, out *C.uintptr_t,
	task *C.struct_oar_task,
) {
	runOnCatalog(h, timeout, task, create != nil, func(ctx context.Context, c *client.Client) (err error) {
		var shards *client.Shards
		if create == nil {
			shards, err = c.Shards(ctx, C.GoString(name))
		} else {
			o := client.ShardOptions{Kind: C.GoString(create.kind), Count: int(create.count), Replicas: int(create.replicas)}
			shards, err = c.CreateShards(ctx, C.GoString(name), o)
		}
		if err != nil {
			return err
		}
		o := shards.Options()
		found.kind, found.count, found.replicas = C.CString(o.Kind), C.uint32_t(o.Count), C.uint32_t(o.Replicas)
		*out = C.uintptr_t(clientOf(h).keepSet(shards))
		return nil
	})
}

//export oargo_shard_client
func oargo_shard_client(h C.uintptr_t, number C.uint32_t) C.uintptr_t {
	set := cgo.Handle(h).Value().(*setBinding)
	return C.uintptr_t(cgo.NewHandle(&clientBinding{
		clientCalls: set.calls, client: func() *client.Client { return set.shards.Shard(int(number)) },
	}))
}

//export oargo_shard_client_free
func oargo_shard_client_free(h C.uintptr_t) { cgo.Handle(h).Delete() }

//export oargo_shard_of
func oargo_shard_of(key unsafe.Pointer, n C.size_t, count C.uint32_t) C.uint32_t {
	return C.uint32_t(client.ShardOf(callersBytes(key, n), int(count)))
}

//export oargo_client_list_shards
func oargo_client_list_shards(h C.uintptr_t, timeout C.int64_t, out **C.char, task *C.struct_oar_task) {
	runOnCatalog(h, timeout, task, false, func(ctx context.Context, c *client.Client) error {
		sets, err := c.ListShards(ctx)
		if err != nil {
			return err
		}
		list := []jsonObject{}
		for _, set := range sets {
			list = append(list, jsonObject{"name": set.Name, "kind": set.Kind, "count": set.Count, "replicas": set.Replicas})
		}
		return writeReport(out, list)
	})
}

//export oargo_client_delete_shards
func oargo_client_delete_shards(h C.uintptr_t, name *C.char, timeout C.int64_t, task *C.struct_oar_task) {
	runOnCatalog(h, timeout, task, true, func(ctx context.Context, c *client.Client) error { return c.DeleteShards(ctx, C.GoString(name)) })
}

//export oargo_client_set_draining
func oargo_client_set_draining(h C.uintptr_t, id C.uint64_t, draining C.bool, timeout C.int64_t, task *C.struct_oar_task) {
	runOnCatalog(h, timeout, task, true, func(ctx context.Context, c *client.Client) error {
		if draining {
			return c.Drain(ctx, raft.ServerID(id), client.DrainOptions{})
		}
		return c.CancelDrain(ctx, raft.ServerID(id))
	})
}

//export oargo_client_balance
func oargo_client_balance(h C.uintptr_t, timeout C.int64_t, task *C.struct_oar_task) {
	runOnCatalog(h, timeout, task, true, func(ctx context.Context, c *client.Client) error { return c.Balance(ctx, client.BalanceOptions{}) })
}
