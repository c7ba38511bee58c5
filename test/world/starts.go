//go:build linux

package world

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"github.com/oarlock/oarlock"
	"github.com/oarlock/oarlock/config"
)

// way is how a server starts, and how it becomes a member.
type way string

const (
	fromFile way = "a file" // the operator formats its store, and changes the members
	fromList way = "a list" // it calls Run
	asPod    way = "pods"   // its file has a [pod] table
)

// listOf returns the members that a program would be given for these servers.
func listOf(servers []*server) (members []oarlock.Member) {
	for _, s := range servers {
		members = append(members, oarlock.Member{ID: s.id, Address: s.address()})
	}
	return members
}

// members returns the list that s gets at its next start.
func (s *server) members() []oarlock.Member {
	if s.ownList != nil {
		return s.ownList
	}
	return listOf(s.cluster.servers)
}

// initialMembers returns the servers that the program of s names for its further groups.
func (s *server) initialMembers() (initial []oarlock.ServerID) {
	if s.way != fromList {
		return s.cluster.founders
	}
	for _, m := range s.members() {
		initial = append(initial, m.ID)
	}
	return without(initial, s.cluster.spareID)
}

func startingAs(way way, servers []*server) []*server {
	return slices.DeleteFunc(slices.Clone(servers), func(s *server) bool { return s.way != way })
}

// namePod must come just before a pod reads its file. All processes share the environment, but no other goroutine runs until
// this one waits.
func (w *world) namePod(s *server) {
	if s.way == asPod {
		w.own(os.Setenv("OARLOCK_NAME", s.machine.Name))
	}
}

// serve is the main function of a server's process.
func (w *world) serve(s *server) (status int) {
	needsProgram := (w.model || w.groups > 1 || w.isSlowed(s)) && !(s.isWitness() && w.oneIn(2)) // A witness needs only the command.
	replacesAnyStore := s.way == fromList && s.replaceDisk                                       // The command would need the id of one.
	if needsProgram || replacesAnyStore {
		return w.embed(s)
	}
	args := []string{"node", s.file, s.String()}
	switch s.way {
	case fromList:
		args = w.listArguments(s)
	case asPod:
		args = []string{"node", s.podFile(), "0"}
	}
	w.namePod(s)
	return w.command(append(args, fmt.Sprint("--witness=", s.isWitness())))
}

// startNode starts the node of a program, whose own options adjust sets.
func (w *world) startNode(ctx context.Context, s *server, adjust func(*oarlock.Options)) (*oarlock.Node, error) {
	c := s.cluster
	if s.way == fromList {
		o := oarlock.Options{
			Cluster: c.id.String(), ID: s.id, Dir: s.dir(), Settings: w.settingsOf(s),
			ReplaceDisk: s.replaceDisk, NoBootstrap: c.noBootstrap, InitialBackup: c.initialBackup,
		}
		adjust(&o)
		return oarlock.Run(ctx, o, s.members()...)
	}
	file, id := s.file, s.id
	if s.way == asPod {
		file, id = s.podFile(), 0
	}
	o, err := oarlock.Load(file, id)
	if err != nil {
		return nil, err
	}
	adjust(&o)
	if s.way == asPod {
		return oarlock.Join(ctx, o)
	}
	return oarlock.Start(o)
}

// listArguments returns the command line that starts s from its list.
func (w *world) listArguments(s *server) []string {
	var members []string
	for _, m := range s.members() {
		members = append(members, fmt.Sprint(m.ID, "@", m.Address))
	}
	c := s.cluster
	args := []string{
		"node", s.String(), "--members", strings.Join(members, ","), "--cluster", c.id.String(), "--data", s.dir(),
		fmt.Sprint("--no-bootstrap=", c.noBootstrap),
	}
	if c.initialBackup != "" {
		args = append(args, "--from-backup", c.initialBackup)
	}
	settings := w.settingsOf(s)
	for _, key := range slices.Sorted(maps.Keys(settings)) {
		args = append(args, "--set", key+"="+settings[key])
	}
	return args
}

// settingsOf returns what the operator's file sets for s, for a server that reads no file.
func (w *world) settingsOf(s *server) map[string]string {
	c, err := config.Parse("settings", []byte(w.sharedSettings(s.cluster)+w.memberTable(s)))
	w.own(err)
	settings := map[string]string{}
	if spare := s.cluster.spareID; slices.ContainsFunc(s.members(), func(m oarlock.Member) bool { return m.ID == spare }) {
		settings[fmt.Sprint("member.", spare, ".spare")] = "true"
	}
	for _, key := range config.Keys() {
		table, name, _ := strings.Cut(key.Name, ".")
		if table == "pod" || key.Name == "cluster.id" || table == "member" && !slices.Contains(listedMemberKeys, name) {
			continue
		}
		if table == "member" {
			key.Name = fmt.Sprint("member.", s.id, ".", name)
		}
		value, err := c.Value(key.Name)
		w.own(err)
		if value != key.Default {
			settings[key.Name] = value
		}
	}
	return settings
}

// listedMemberKeys are the keys of [[member]] that neither the list nor another option replaces.
var listedMemberKeys = []string{"client_address", "tags"}

func (s *server) podFile() string { return filepath.Join(s.machine.Dir, "pod.toml") }

// createPod mounts the pod's volume, and writes its file.
func (w *world) createPod(s *server) {
	const address = "{name}.test:7100"
	text := w.sharedSettings(s.cluster) + fmt.Sprintf("[pod]\nvolume = %q\naddress = %q\n", s.disk(), address)
	if others := without(s.cluster.servers, s); len(others) > 0 { // The pods that a new pod assumes may all have left.
		text += fmt.Sprintf("join = %q\n", others[0].address())
	}
	if w.hasCertificates() {
		text += fmt.Sprintf("client_address = %q\n", address)
	}
	if w.zones {
		text += fmt.Sprintf("tags = { zone = %q }\n", s.zone)
	}
	w.own(errors.Join(os.MkdirAll(s.disk(), 0o700), os.WriteFile(s.podFile(), []byte(text), 0o600)))
}

// awaitMembership waits until the cluster has recorded the servers with their present stores and addresses.
func (w *world) awaitMembership(servers ...*server) {
	w.require(w.eventually(func() error { return w.areMembers(servers...) }), ruleProgress, "a server does not become a member by itself")
	w.must("member", "wait", w.cluster.file)
	for _, s := range servers {
		s.arriving = false
	}
}

func (w *world) areMembers(servers ...*server) error {
	w.requireRunning(w.cluster.servers...)
	for _, s := range servers {
		if s.way == asPod && s.arriving { // A pod that has crashed while it formatted sets the remains aside, and asks for this.
			w.own(os.RemoveAll(filepath.Join(s.dir(), "damaged")))
		}
		status, g, err := w.ask(s)
		if err != nil {
			return fmt.Errorf("server %v: %w\n%s", s, err, lastLines(s.process))
		}
		at := g.Membership
		if m, ok := at.Membership.Find(s.id, status.Store); !ok || m.Address != s.address() || at.Membership.Changing() || at.Index > g.Commit {
			return fmt.Errorf("server %v has the members %v\n%s", s, at.Membership, lastLines(s.process))
		}
	}
	return nil
}

// requireEmpty requires that servers which must wait have written nothing.
func (w *world) requireEmpty(why string, servers ...*server) {
	for _, s := range servers {
		if s.hasFiles() {
			w.fail(rulePolicy, "a server writes although "+why, fmt.Sprintf("server %v\n%s", s, lastLines(s.process)))
		}
	}
}

func (s *server) hasFiles() bool {
	entries, _ := os.ReadDir(s.dir()) // The directory may be missing.
	return slices.ContainsFunc(entries, func(e os.DirEntry) bool { return e.Name() != placedName })
}
