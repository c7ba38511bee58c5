package main

/*
#include "internal.h"
*/
import "C"

import (
	"fmt"
	"slices"
	"sync/atomic"
)

// hostPart is a database or a network that the application has implemented. A configuration shares it with its servers
// and clients, and the last user destroys it.
type hostPart struct {
	c     *C.struct_oar_part
	users atomic.Int64
}

func (p *hostPart) isDatabase() bool { return p.c.database.open != nil }

// hostParts lists the application's databases and networks to which one configuration, server or client holds a reference.
type hostParts []*hostPart

// release drops the references. The owner must call it only after its last callback has returned.
func (list hostParts) release() {
	for _, p := range list {
		if p.users.Add(-1) == 0 {
			C.oar_part_destroy(p.c)
		}
	}
}

// retainParts returns new references to the configuration's database and network, for a server or client that has copied
// the configuration.
func (b *configBinding) retainParts() hostParts {
	b.mu.Lock()
	defer b.mu.Unlock()
	return b.parts.retain()
}

// retain returns new references to the parts. The caller must already hold references to them.
func (list hostParts) retain() hostParts {
	for _, p := range list {
		p.users.Add(1)
	}
	return slices.Clone(list)
}

//export oargo_config_use
func oargo_config_use(h C.uintptr_t, c *C.struct_oar_part) (status C.oar_status) {
	defer recoverAsStatus(&status)
	b, p := configOf(h), &hostPart{c: c}
	b.mu.Lock()
	defer b.mu.Unlock()
	if slices.ContainsFunc(b.parts, func(other *hostPart) bool { return other.isDatabase() == p.isDatabase() }) {
		return fail(fmt.Errorf("%w: a configuration's database and network can each be set only once", errWrongState), C.OAR_ERR_ORDER)
	}
	if p.isDatabase() {
		b.config.UseDatabase(databaseOpener(c))
	} else {
		b.config.UseNetwork(hostNetwork{c})
	}
	p.users.Add(1)
	b.parts = append(b.parts, p)
	return C.OAR_OK
}
