package main

/*
#include "internal.h"
*/
import "C"

import (
	"slices"

	"github.com/oarlock/oarlock/internal/watch"
	"github.com/oarlock/oarlock/internal/wire"
)

// Reports implements apply.Reporter.
func (m hostMachine) Reports() bool { return m.reporter != nil }

// FollowProgress implements apply.ProgressFollower. The next item carries the report, so it costs no call of the application.
func (m hostMachine) FollowProgress(progress watch.Progress) {
	p := m.reporter
	if p == nil || progress.Budget == nil {
		return
	}
	p.applied.Store(progress.Index)
	if progress.IsReplaced {
		p.replaced.Store(progress.Index)
		p.historyLimit.Store(uint64(progress.Budget.BytesMax))
	}
}

// Rows implements apply.Reporter.
func (m hostMachine) Rows(r wire.RowsRequest) (page wire.ClientRows, err error) {
	request, err := wire.EncodeClientValue(r)
	if err != nil {
		return page, err
	}
	p := m.reporter
	item := p.newItem(C.OAR_WORK_ROWS)
	item.work.data, item.work.data_len = C.CBytes(request), C.size_t(len(request))
	defer C.free(item.work.data)
	err = p.runReport(item, &page)
	return page, err
}

// Usage implements apply.Reporter.
func (m hostMachine) Usage() (usage wire.Usage, err error) {
	p := m.reporter
	err = p.runReport(p.newItem(C.OAR_WORK_USAGE), &usage)
	return usage, err
}

func (p *pullHost) runReport(item *C.struct_oar_work_item, into any) error {
	var report []byte
	if _, err := p.submitAndWait(item, func(data []byte) { report = slices.Clone(data) }); err != nil {
		return err
	}
	return wire.DecodeClientValue(report, into)
}
