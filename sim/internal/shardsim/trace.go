package shardsim

import (
	"fmt"
	"strings"

	"github.com/oarlock/oarlock/internal/catalog"
	"github.com/oarlock/oarlock/internal/placement"
	"github.com/oarlock/oarlock/raft"
)

func describeAll[T any](list []T, describe func(T) string) string {
	words := make([]string, len(list))
	for i, v := range list {
		words[i] = describe(v)
	}
	return "[" + strings.Join(words, " ") + "]"
}

func describeMember(m raft.Member) string { return nameOf(catalog.StoreOf(m)) }

func describeMembership(m raft.Membership) string {
	text := describeAll(m.Voters, describeMember)
	for i, list := range [][]raft.Member{m.Outgoing, m.WantedVoters, m.Learners} {
		if len(list) > 0 {
			text += [...]string{" outgoing ", " wanted ", " learners "}[i] + describeAll(list, describeMember)
		}
	}
	return text
}

func describeChange(c raft.MembershipChange) string {
	if c.Cancel {
		return "cancel"
	}
	return describeAll(c.Changes, func(c raft.Change) string { return fmt.Sprint(c.Kind, " ", describeMember(c.Member)) })
}

func describeStep(s placement.Step) string {
	text := fmt.Sprint("to ", s.Action, " ", groupName(s.Group))
	switch s.Action {
	case placement.Open:
		return text + " " + describeAll(s.Founders, describeMember)
	case placement.Erase:
		return fmt.Sprintf("%s at %d.%d", text, s.At.Term, s.At.Index)
	case placement.Change:
		return text + " " + describeChange(s.Change)
	case placement.Propose:
		c := s.Command
		return fmt.Sprintf("%s (%d wishes, %d reports, %d releases)", text, len(c.Place), len(c.Reports), len(c.Releases))
	default:
		return text
	}
}

func describeRecord(r *catalog.Record) string {
	return fmt.Sprintf("%s (%s %d) %v: wanted %v leader %d, members %s of entry %d at %d.%d, holders %s", groupName(r.ID), r.Set, r.Shard,
		r.Phase, r.Wanted, r.Leader, describeAll(r.Members, nameOf), r.MembersIndex, r.At.Term, r.At.Index, describeAll(r.Holders, nameOf))
}

func describeServer(s catalog.Server) string {
	text := nameOf(s.Store)
	for i, is := range []bool{!s.Voter, !s.Registered, s.Draining, s.Down, len(s.Kinds) == 1, s.Zone != ""} {
		if is {
			text += "," + [...]string{"learner", "new", "draining", "down", "one kind", s.Zone}[i]
		}
	}
	return text
}

func (w *world) noteCatalog(s *catalog.State) {
	if w.trace == nil {
		return
	}
	if s.ServersRevision == s.Revision {
		w.note("revision %d: servers %s", s.Revision, describeAll(s.Servers, describeServer))
	}
	for _, r := range s.Groups {
		if r.Revision == s.Revision {
			w.note("revision %d: %s", s.Revision, describeRecord(r))
		}
	}
}

func (r *replica) describe() string {
	s := r.core.Status()
	return fmt.Sprintf("%v is %v in term %d, commit %d of %d, quiet %t, entry %d has %s", r, s.Role, s.Term, s.Commit, s.Next-1, s.Quiet,
		s.MembershipIndex, describeMembership(s.Membership))
}
