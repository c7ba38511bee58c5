//go:build cgo

package main

/*
#include "bridge.h"
*/
import "C"

import (
	"context"
	"errors"
	"time"

	"github.com/oarlock/oarlock/backup"
	"github.com/oarlock/oarlock/client"
	"github.com/oarlock/oarlock/config"
	"github.com/oarlock/oarlock/raft"
	"github.com/oarlock/oarlock/server"
)

//export oargo_client_backup
func oargo_client_backup(
	h C.uintptr_t, o *C.oar_backup_options, path *C.char, timeout C.int64_t, out *C.oar_backup_info, task *C.struct_oar_task,
) {
	runInBackground(task, func() C.oar_status {
		ctx, cancel := timeoutContext(timeout)
		defer cancel()
		options := client.BackupOptions{
			Server: raft.ServerID(o.server), History: o.flags&C.OAR_BACKUP_HISTORY != 0,
			FullSpeed: o.flags&C.OAR_BACKUP_FULL_SPEED != 0, Force: o.flags&C.OAR_BACKUP_FORCE != 0,
			Partial: o.flags&C.OAR_BACKUP_PARTIAL != 0,
		}
		b := clientOf(h)
		err := b.awaitCluster(ctx)
		if err == nil {
			var info backup.Info
			info, err = b.client().BackupFile(ctx, C.GoString(path), options)
			describeBackup(out, info)
		}
		if err != nil {
			return asReadFailure(newFailure(err, C.OAR_ERR_IO)).setLastError()
		}
		return C.OAR_OK
	})
}

//export oargo_server_restore
func oargo_server_restore(
	conf C.uintptr_t, id C.uint64_t, o *C.oar_restore_options, path *C.char, out *C.oar_backup_info, task *C.struct_oar_task,
) {
	runInBackground(task, func() C.oar_status {
		c, err := configOf(conf).validatedClone()
		if err != nil {
			return fail(err, C.OAR_ERR_CONFIG)
		}
		options := config.RestoreOptions{Until: raft.Index(o.until_index), Partial: o.flags&C.OAR_RESTORE_PARTIAL != 0}
		if o.until_time != 0 {
			options.UntilTime = time.Unix(0, int64(o.until_time)).UTC()
		}
		info, err := restoreMember(c, raft.ServerID(id), C.GoString(path), options)
		describeBackup(out, info)
		if o.until_index != 0 || o.until_time != 0 {
			// Default to OAR_ERR_ARGUMENT. Damage and disk errors have their own statuses. Any other error means that the
			// backup lacks the requested point.
			return fail(err, C.OAR_ERR_ARGUMENT)
		}
		return fail(err, C.OAR_ERR_IO)
	})
}

func describeBackup(out *C.oar_backup_info, info backup.Info) {
	out.server, out.taken = C.uint64_t(info.Server), C.int64_t(info.Taken.UnixNano())
	out.first_index, out.last_index = C.uint64_t(info.Snapshot.Index), C.uint64_t(info.Last)
}

// restoreMember creates a member's store from a backup. It first creates the parent of the data directory.
func restoreMember(c *config.Config, id raft.ServerID, path string, o config.RestoreOptions) (backup.Info, error) {
	if err := createParentDir(c, id); err != nil {
		return backup.Info{}, err
	}
	return c.RestoreFile(id, path, o)
}

// oargo_backup_machine writes a state machine to a backup file. It runs the callbacks on the caller's thread, because the
// state machine may be bound to that thread.
//
//export oargo_backup_machine
func oargo_backup_machine(m *C.struct_oar_machine, source *C.oar_backup_source, path *C.char, out *C.oar_backup_info) (status C.oar_status) {
	defer recoverAsStatus(&status)
	entries := new(entryBuffer)
	defer entries.free()
	h, features := newPushHost(m, entries)
	features.machineMetadata = machineMetadata{
		application: C.GoString(source.application), version: C.GoString(source.application_version), declaration: declarationOf(m, nil),
	}
	options := server.MachineBackupOptions{Index: uint64(source.index), Version: uint64(source.version), Level: uint64(source.level)}
	info, err := server.BackupMachine(context.Background(), C.GoString(path), newStateMachine(h, features), options)
	if errors.Is(err, backup.ErrExists) {
		return fail(err, C.OAR_ERR_EXISTS)
	}
	describeBackup(out, info)
	return fail(err, C.OAR_ERR_ARGUMENT)
}
