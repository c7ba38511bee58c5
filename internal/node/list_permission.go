package node

import (
	"cmp"
	"fmt"
	"slices"
	"strings"

	"github.com/oarlock/oarlock/internal/text/shell"
	"github.com/oarlock/oarlock/internal/wire"
)

// This file says which lists need an operator to begin their cluster (design/members.md#the-permission-to-bootstrap).

// OnlyOnLoopback reports whether every member has the address localhost or a numeric loopback address. No name is looked
// up: a machine often resolves its own name to a loopback address.
func (s *Spec) OnlyOnLoopback() bool {
	return !slices.ContainsFunc(s.Members, func(m Member) bool {
		host, numeric := hostOf(m.Address)
		return host != "localhost" && !numeric.IsLoopback()
	})
}

// beginsUnasked reports whether this server would begin a cluster by itself if all listed servers lacked their disks.
func (s *Spec) beginsUnasked() bool {
	return s.List != nil && !s.List.NoBootstrap && s.OnlyOnLoopback()
}

// needsPermission reports whether a server that may begin a cluster must wait for the operator. A placed backup is
// missing whenever the disk is, so it is a permission in itself.
func (s *Spec) needsPermission() bool { return s.List.placed == nil && !s.OnlyOnLoopback() }

// permissionAdvice tells the operator of a server that lacks only its permission what to do. What loses nothing comes first.
func (s *Spec) permissionAdvice() string {
	const mount = "all listed servers are empty: if they had data, mount their disks; "
	switch {
	case s.List.Backup != nil:
		return mount + "to restore the backup, run " + s.bootstrapCommand()
	case len(s.Members) == 1:
		return fmt.Sprintf("this server is empty, and lists only itself: if it had data, mount its disk; to add it to a cluster, run %s, "+
			"or `oarlock member replace %d` after the loss of its disk; to begin a new cluster, run %s", s.addAdvice(), s.Self.ID, s.bootstrapCommand())
	}
	return mount + "to begin a new cluster, run " + s.bootstrapCommand()
}

// bootstrapCommand returns the command that permits all listed servers. It finds the others in the list, which lacks
// separate addresses for clients.
func (s *Spec) bootstrapCommand() string {
	addresses := []string{cmp.Or(s.Self.ClientAddress, s.Self.Address)}
	for _, m := range s.Members {
		if m.ID != s.Self.ID && cmp.Or(m.ClientAddress, m.Address) != m.Address {
			addresses = append(addresses, m.ClientAddress)
		}
	}
	return fmt.Sprintf("`%s %s`", wire.BootstrapCommand, shell.Word(strings.Join(addresses, ",")))
}
