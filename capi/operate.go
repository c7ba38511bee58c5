package main

/*
#include "internal.h"
*/
import "C"

import (
	"context"
	"encoding/json"
	"fmt"

	"github.com/oarlock/oarlock/client"
	"github.com/oarlock/oarlock/internal/admin"
	"github.com/oarlock/oarlock/raft"
	"github.com/oarlock/oarlock/server"
)

// runOperation runs a call on the client's group, or on all groups if the client names none. The call ends at the
// timeout, or when the client is closed.
//
// If hasEffect is false, a failure is never reported as an unknown outcome.
func runOperation(
	h C.uintptr_t, timeout C.int64_t, task *C.struct_oar_task, hasEffect bool, call func(context.Context, *admin.Admin, admin.GroupList) error,
) {
	runOnClient(h, timeout, task, func(ctx context.Context, c *client.Client) C.oar_status {
		var groups admin.GroupList
		err := repeatUntilSent(ctx, func() (err error) {
			groups, err = admin.Of(c).ListGroups(ctx)
			return err
		})
		if err != nil {
			return asReadFailure(newFailure(err, C.OAR_ERR_UNKNOWN)).setLastError()
		}
		err = call(ctx, admin.Of(c), groups)
		if err == nil || hasEffect {
			return fail(err, C.OAR_ERR_UNKNOWN)
		}
		return asReadFailure(newFailure(err, C.OAR_ERR_UNKNOWN)).setLastError()
	})
}

// runOnClient runs a background task whose context ends at the timeout, or when the client is closed.
func runOnClient(h C.uintptr_t, timeout C.int64_t, task *C.struct_oar_task, call func(context.Context, *client.Client) C.oar_status) {
	runInBackground(task, func() C.oar_status {
		b := clientOf(h)
		limited, stop := timeoutContext(timeout)
		defer stop()
		ctx, cancel := context.WithCancelCause(limited)
		defer cancel(nil)
		defer context.AfterFunc(b.tasks.ctx, func() { cancel(server.ErrClosed) })()
		if b.tasks.ctx.Err() != nil {
			return fail(server.ErrClosed, C.OAR_ERR_CLOSED)
		}
		return call(ctx, b.client())
	})
}

// jsonObject is part of a report. oarlock.h documents the keys, so they are spelled out here, not derived from Go types.
type jsonObject = map[string]any

// writeReport passes a report to C, unless out is nil.
func writeReport(out **C.char, report any) error {
	if out == nil {
		return nil
	}
	text, err := json.Marshal(report)
	if err != nil {
		return fmt.Errorf("%w: encoding the report: %w", errPanic, err)
	}
	*out = C.CString(string(text))
	return nil
}

//export oargo_client_upgrade
func oargo_client_upgrade(
	h C.uintptr_t, action C.uint32_t, timeout C.int64_t, info *C.oar_upgrade_info, report **C.char, task *C.struct_oar_task,
) {
	runOperation(h, timeout, task, action != C.OAR_UPGRADE_SHOW, func(ctx context.Context, a *admin.Admin, groups admin.GroupList) error {
		wanted := client.UpgradeAction(action) // oarlock.h numbers the actions as the client protocol does.
		st, err := admin.SummarizeUpgrades(wanted, a.UpgradeGroups(ctx, groups, wanted))
		if err != nil {
			return err
		}
		info.flags = boolToC(st.Finalized)*C.OAR_GROUP_FINALIZED | boolToC(st.Held)*C.OAR_GROUP_HELD
		info.version, info.version_min, info.version_max = C.uint64_t(st.Version), C.uint64_t(st.VersionMin), C.uint64_t(st.VersionMax)
		info.can_finalize, info.blockers = boolToC(st.CanFinalize), C.uint32_t(len(st.Blockers))
		info.level, info.level_max, info.level_due = C.uint64_t(st.Level), C.uint64_t(st.LevelMax), C.uint64_t(st.LevelDue)
		blockers := []jsonObject{}
		for _, b := range st.Blockers {
			blockers = append(blockers, jsonObject{"server": b.Server, "reason": b.Reason})
		}
		return writeReport(report, jsonObject{"blockers": blockers})
	})
}

//export oargo_client_verify
func oargo_client_verify(h C.uintptr_t, flags C.uint32_t, timeout C.int64_t, verdict *C.uint32_t, report **C.char, task *C.struct_oar_task) {
	action := client.CheckNow
	if flags&C.OAR_VERIFY_DISMISS != 0 {
		action = client.CheckDismiss
	}
	runOperation(h, timeout, task, false, func(ctx context.Context, a *admin.Admin, groups admin.GroupList) error {
		result, err := admin.SummarizeChecks(a.CheckGroups(ctx, groups, action))
		if err == nil {
			err = writeReport(report, describeCheck(result))
		}
		if err == nil {
			*verdict = verdictOf(result)
		}
		return err
	})
}

func verdictOf(result client.CheckResult) C.uint32_t {
	differs := len(result.Differences) > 0
	for _, r := range result.Replicas {
		differs = differs || r.Quarantined || r.Outcome == client.OutcomeDiffers
	}
	switch {
	case differs:
		return C.OAR_VERDICT_DIFFERENT
	case result.Agrees():
		return C.OAR_VERDICT_EQUAL
	}
	return C.OAR_VERDICT_INCOMPLETE
}

func describeCheck(result client.CheckResult) jsonObject {
	replicas, differences := []jsonObject{}, []jsonObject{}
	for _, r := range result.Replicas {
		replicas = append(replicas, jsonObject{
			"server": r.Server, "voter": r.Voter, "outcome": r.Outcome, "reason": r.Reason, "quarantined": r.Quarantined,
		})
	}
	for _, d := range result.Differences {
		differences = append(differences, jsonObject{
			"kind": d.Kind, "first": d.First, "last": d.Last, "text": d.Text,
			"servers": append([]raft.ServerID{}, d.Servers...), "others": append([]raft.ServerID{}, d.Others...),
		})
	}
	return jsonObject{"index": result.Index, "replicas": replicas, "differences": differences}
}

//export oargo_client_end_quarantine
func oargo_client_end_quarantine(h C.uintptr_t, id C.uint64_t, replace C.bool, timeout C.int64_t, task *C.struct_oar_task) {
	runOnClient(h, timeout, task, func(ctx context.Context, c *client.Client) C.oar_status {
		err := requireSingleGroup(ctx, c)
		switch {
		case err != nil:
			return asReadFailure(newFailure(err, C.OAR_ERR_UNKNOWN)).setLastError()
		case bool(replace):
			_, err = c.ReplaceState(ctx, raft.ServerID(id), false)
		default:
			err = c.ReleaseQuarantine(ctx, raft.ServerID(id))
		}
		return fail(err, C.OAR_ERR_UNKNOWN)
	})
}
