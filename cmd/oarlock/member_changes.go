package main

import (
	"cmp"
	"errors"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/oarlock/oarlock/client"
	"github.com/oarlock/oarlock/cmd/oarlock/internal/inspect"
	"github.com/oarlock/oarlock/config"
	"github.com/oarlock/oarlock/internal/remote"
	"github.com/oarlock/oarlock/internal/wire"
	"github.com/oarlock/oarlock/raft"
)

// changeArg is one change as the user has written it on the command line.
type changeArg struct {
	verb    memberVerb
	id      raft.ServerID
	address string // from `ID@HOST:PORT` or from `address ID HOST:PORT`
}

// resolveChanges turns arguments such as `add 4 5@10.0.0.5:4501 remove 1` into changes, and checks the servers that
// they name.
func (g *adminCall) resolveChanges(words []string) ([]raft.Change, error) {
	named, err := parseChangeArgs(splitLists(words))
	if err == nil {
		err = g.flags.checkFlagsApply(named)
	}
	if err != nil {
		return nil, withCode(exitUsage, err)
	}
	if err := g.refuseShardChange(); err != nil {
		return nil, err
	}
	var list []raft.Change
	for _, n := range named {
		c := raft.Change{Kind: n.verb.kind, Member: raft.Member{ID: n.id, Address: n.address}}
		var status client.Status
		if n.verb.hasNewStore {
			if c.Member, status, err = g.resolveNewMember(n); err != nil {
				return nil, err
			}
		}
		if n.verb.kind == raft.ChangeAddress {
			if err := g.checkNewAddress(n); err != nil {
				return nil, err
			}
		}
		spare := cmp.Or(status.Profiles[n.id].Mark, g.conf.Profile(n.id).Mark) == wire.MarkSpare
		if n.verb.kind == raft.ChangeAddVoter && (g.flags.learner || spare) {
			c.Kind = raft.ChangeAddLearner
			if spare && !g.flags.json {
				fmt.Fprintf(stderr, "server %d is a spare, so it is added as a learner\n", n.id)
			}
		}
		list = append(list, c)
	}
	return list, nil
}

// splitLists turns a list such as 4@a:4501,5@b:4501 into one word for each server. An empty item stays, and is refused.
func splitLists(words []string) (split []string) {
	for _, word := range words {
		split = append(split, strings.Split(word, ",")...)
	}
	return split
}

func parseChangeArgs(words []string) (list []changeArg, err error) {
	verb := memberVerb{}
	var verbs []string
	for i := 0; i < len(words); i++ {
		if k := slices.IndexFunc(memberVerbs, func(v memberVerb) bool { return v.word == words[i] }); k >= 0 {
			verb, verbs = memberVerbs[k], append(verbs, words[i])
			continue
		}
		if verb.word == "" {
			return nil, fmt.Errorf("%q is not a change: use add, remove, promote, demote, replace or address", words[i])
		}
		n := changeArg{verb: verb}
		id, at := words[i], ""
		if verb.hasNewStore {
			id, at, _ = strings.Cut(words[i], "@")
		}
		if n.id, err = parseServerID(id); err != nil {
			return nil, err
		}
		if at != "" || id != words[i] {
			if err := config.CheckAddress(at); err != nil {
				return nil, fmt.Errorf("%q: the @ must be followed by the address of server %d, as HOST:PORT: %w", words[i], n.id, err)
			}
			n.address = at
		}
		if verb.kind == raft.ChangeAddress {
			i++
			if i == len(words) {
				return nil, fmt.Errorf("ADDRESS of server %d is missing", n.id)
			}
			n.address = words[i]
			if err := config.CheckAddress(n.address); err != nil {
				return nil, fmt.Errorf("ADDRESS of server %d: %w", n.id, err)
			}
		}
		list = append(list, n)
	}
	if len(list) == 0 {
		return nil, errors.New("specify at least one server")
	}
	for _, word := range verbs { // An unset variable in a script can leave a verb without a server.
		if !slices.ContainsFunc(list, func(n changeArg) bool { return n.verb.word == word }) {
			return nil, fmt.Errorf("no server follows %q; name one, or leave the word out", word)
		}
	}
	return list, nil
}

// checkFlagsApply rejects a flag that applies to none of the changes, or that is ambiguous because it applies to
// several.
func (f *memberFlags) checkFlagsApply(named []changeArg) error {
	added, newStores := 0, []changeArg(nil)
	for _, n := range named {
		if n.verb.hasNewStore {
			newStores = append(newStores, n)
		}
		if n.verb.kind == raft.ChangeAddVoter {
			added++
		}
	}
	if f.learner && added == 0 {
		return errors.New("--learner applies only to servers that are added")
	}
	for _, flag := range []struct{ name, value string }{{"--store", f.store}, {"--address", f.address}} {
		switch {
		case flag.value == "" || len(newStores) == 1:
		case len(newStores) == 0:
			return fmt.Errorf("%s applies only to a server that is added or replaced", flag.name)
		default:
			return fmt.Errorf("%s applies to one server, but you specified %d servers; write ID@HOST:PORT for each, or add one server at a time",
				flag.name, len(newStores))
		}
	}
	if f.address != "" {
		if err := config.CheckAddress(f.address); err != nil {
			return fmt.Errorf("--address: %w", err)
		}
	}
	if f.address != "" && newStores[0].address != "" {
		return fmt.Errorf("server %d has two addresses: %s after its id, and --address %s; specify only one", newStores[0].id, newStores[0].address, f.address)
	}
	return nil
}

// parseServerID parses a server id from the command line.
func parseServerID(word string) (raft.ServerID, error) {
	id, err := strconv.ParseUint(word, 10, 64)
	if err != nil || id == 0 {
		return 0, withCode(exitUsage, fmt.Errorf("ID %q is not a positive whole number", word))
	}
	return raft.ServerID(id), nil
}

// resolveNewMember returns the address and store of a server that is added or replaced. Unless --store is given, it
// asks the server for its store id, which also proves that the server runs. status is zero if the server has not answered.
func (g *adminCall) resolveNewMember(n changeArg) (m raft.Member, status client.Status, err error) {
	m = raft.Member{ID: n.id, Address: cmp.Or(n.address, g.flags.address)}
	listed, err := g.intendedMember(n.id, m.Address)
	if err != nil && m.Address == "" {
		advice := fmt.Sprintf("give its address as %d@HOST:PORT, or list it in the file", n.id)
		if !g.hasEditableFile() {
			advice = fmt.Sprintf("give its address as %d@HOST:PORT", n.id)
		} else if g.conf.TLS.Enabled() && g.flags.store == "" {
			advice = "list it in the file, with its client_address"
		}
		return m, status, withCode(exitUsage, fmt.Errorf("%w; %s", err, advice))
	}
	m.Address = cmp.Or(m.Address, listed.Address)
	dialAddress := cmp.Or(listed.ClientAddress, m.Address)
	if g.flags.store != "" {
		if m.Store, err = raft.ParseStoreID(g.flags.store); err != nil {
			return m, status, withCode(exitUsage, fmt.Errorf("--store: %w", err))
		}
		// With --store, the server need not run. If a different server answers at the address, however, the address is
		// wrong.
		status, err = g.cluster.Ask(dialAddress, g.group, min(g.flags.timeout, probeTimeout))
		if wrong := inspect.CheckServerIdentity(n.id, dialAddress, status, err); wrong != nil || status.Store != m.Store {
			return m, status, wrong
		}
		return m, status, g.refuseIncompatible(status)
	}
	advice := "give the id of its store with --store"
	if n.verb.kind == raft.ChangeReplace && !g.hasEditableFile() {
		advice += "; a server that lists other members exits without its disk, and needs replace_store in its settings file instead"
	}
	status, err = g.probeServer(n.id, m.Address, listed.ClientAddress, advice)
	if err != nil {
		return m, status, err
	}
	if status.Store.IsZero() { // The server waits, and the change invites it.
		if err := g.awaitLeader(); err != nil {
			return m, status, withCode(exitFailed, fmt.Errorf("server %d has no store yet; nothing was changed: %w; %s",
				n.id, err, wire.LostMajorityAdvice))
		}
		return m, status, nil
	}
	if c, ok := inspect.FindGroup(status, g.group); ok && c.LostData {
		return m, status, g.lostDataError(n, status.Store)
	}
	m.Store = status.Store
	return m, status, g.refuseIncompatible(status)
}

// hasEditableFile reports whether CONFIG is a file that belongs to the operator.
func (g *adminCall) hasEditableFile() bool {
	return !isGenerated(g.conf.Path()) && addressesIn(g.conf.Path()) == nil
}

// lostDataError returns the error for a new member whose store has lost data. Such a store never acknowledges entries,
// so the change could not complete.
func (g *adminCall) lostDataError(n changeArg, store raft.StoreID) error {
	what := "a store that has lost data"
	if n.verb.kind == raft.ChangeReplace {
		what = "the store that is to be replaced, which has lost data"
	}
	return fmt.Errorf("server %d runs on %s (%s); nothing was changed. Stop it, move its data directory away, "+
		"%s, and repeat the command", n.id, what, store, emptyStartAdvice(g.conf.Path(), n.id))
}

// probeServer returns the status of a server that must be running. It connects to the client address, if there is one.
// advice is the suggestion for a server that does not answer.
func (g *adminCall) probeServer(id raft.ServerID, address, clientAddress, advice string) (client.Status, error) {
	dialAddress := cmp.Or(clientAddress, address)
	question := remote.Question{Dialer: g.cluster.Dialer, Group: g.group, Timeout: min(g.flags.timeout, 5*time.Second)}
	answer := question.Ask(g.ctx, dialAddress)
	status, err := answer.Status, answer.Err
	switch wrong := inspect.CheckServerIdentity(id, dialAddress, status, err); {
	case wrong != nil:
		return status, wrong
	case err != nil && g.conf.TLS.Enabled() && clientAddress == "" && g.hasEditableFile():
		return status, fmt.Errorf("server %d does not answer at %s: %w; with TLS, add its client_address to the file, or %s",
			id, dialAddress, err, advice)
	case err != nil:
		return status, fmt.Errorf("server %d does not answer at %s: %w; %s, or %s",
			id, dialAddress, err, startAdvice("the server", g.conf.Path(), id), advice)
	case len(status.Groups) == 0 && !answer.List.Waiting:
		return status, fmt.Errorf("server %d has not opened group %d; its application must open the group first", id, g.group)
	}
	return status, nil
}

// checkNewAddress checks that no other member has a server's new address. Without --force, it also checks that the
// server answers there.
func (g *adminCall) checkNewAddress(n changeArg) error {
	if err := g.awaitLeader(); err != nil {
		return err
	}
	at, err := g.client.Members(g.ctx)
	if err != nil {
		return err
	}
	own, known := at.Membership.Member(n.id)
	for _, m := range at.Membership.Members() {
		if m.Address == n.address && m.ID != n.id {
			return fmt.Errorf("%s is already the address of server %d; give server %d a different address", n.address, m.ID, n.id)
		}
	}
	// Also skip the probe for an unknown member, which the leader will reject, and for an unchanged address, which it will accept.
	if g.flags.force || !known || own.Address == n.address {
		return nil
	}
	listed, _ := g.intendedMember(n.id, n.address) // A server that the file does not list has no client address, so the error is ignored.
	status, err := g.probeServer(n.id, n.address, listed.ClientAddress, "use --force if the server cannot be reached from here")
	if err == nil && status.Store.IsZero() {
		return fmt.Errorf("server %d at %s has no store; mount its disk, or use `oarlock member replace` if the disk is lost", n.id, n.address)
	}
	if err == nil && status.Store != own.Store {
		err = fmt.Errorf("server %d at %s runs on store %s, but the membership lists store %s; correct the address, "+
			"or use `oarlock member replace` if the server has lost its disk", n.id, n.address, status.Store, own.Store)
	}
	return err
}

// noteUnchecked names the members whose lists the addition of a waiting server could not check.
func noteUnchecked(parts []client.GroupChange) {
	if len(parts) > 0 && len(parts[0].Unchecked) > 0 {
		fmt.Fprintf(stderr, "note: servers %v did not answer; if they stay members, make sure that those on loopback have %s\n",
			parts[0].Unchecked, wire.NoBootstrapOption)
	}
}

// withStoppedMembers adds to the error of a change why a new member has stopped, if that server still answers. If the change
// has succeeded, such a member is an error by itself.
func (g *adminCall) withStoppedMembers(failure error, changes []raft.Change) error {
	for _, c := range changes {
		if c.Member.Address == "" {
			continue
		}
		status, err := g.cluster.Ask(cmp.Or(g.conf.ClientAddresses()[c.Member.ID], c.Member.Address), g.group, probeTimeout)
		if group, _ := inspect.FindGroup(status, g.group); err == nil && group.Fenced != "" {
			stopped := fmt.Sprintf("server %d has stopped: %s", status.Server, tableCell(group.Fenced))
			if failure != nil {
				return fmt.Errorf("%w (%s)", failure, stopped)
			}
			return fmt.Errorf("the change is made, but %s", stopped)
		}
	}
	return failure
}
