//go:build linux

package world

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"
)

const serversMax = 7

// member returns the arguments of `oarlock member <verb>` for the given servers.
func (w *world) member(verb string, servers ...*server) []string {
	return slices.Concat([]string{"member", verb, w.cluster.file}, ids(servers))
}

// prepare adds count new servers to the configuration, and formats their stores. It does not start them or make them members.
func (w *world) prepare(count int) (added []*server) {
	for range count {
		s := w.list(w.cluster, nil)
		w.must("join", w.cluster.file, s.String())
		added = append(added, s)
	}
	return added
}

func (w *world) add(servers ...*server) {
	w.start(servers...)
	w.awaitGroups(servers...)
	w.perform(w.member("add", servers...)...)
	w.must("member", "wait", w.cluster.file)
	w.announce(servers)
}

// awaitGroups waits until the programs on new stores have opened their groups. A membership change is refused before
// that, and a run without faults repeats no command.
func (w *world) awaitGroups(servers ...*server) {
	for _, s := range servers {
		if w.groups == 1 || !w.isSlowed(s) {
			continue
		}
		w.require(w.eventually(func() error {
			if s.node == nil {
				return fmt.Errorf("the start of server %v has not returned", s)
			}
			return nil
		}), ruleProgress, "a program does not open its groups")
	}
}

// announce notes when idle clients must know the new members.
func (w *world) announce(servers []*server) {
	for _, s := range servers {
		s.knownAt = w.Elapsed() + learningTime + w.slack()
	}
}

// learningTime is how long the manual gives idle clients to learn of new servers.
const learningTime = 10 * time.Second

func (w *world) growTo(count int) {
	if missing := count - len(w.cluster.regulars()); missing > 0 {
		w.growBy(missing)
	}
}

func (w *world) growBy(count int) {
	switch {
	case w.cluster.way == fromList && w.oneIn(2):
		w.growByInvitation(count)
	case startsItself(w.shape) && !w.oneIn(6):
		w.growByItself(count)
	default:
		w.add(w.prepare(count)...)
	}
}

func (w *world) grow() { w.growTo(min(serversMax, len(w.cluster.regulars())+1+w.random.IntN(2))) }

// awaitClientsKnowOthers waits if idle clients may know only these servers.
func (w *world) awaitClientsKnowOthers(servers ...*server) {
	staysAndIsKnown := func(s *server) bool { return !slices.Contains(servers, s) && s.knownAt <= w.Elapsed() }
	if !slices.ContainsFunc(w.cluster.servers, staysAndIsKnown) {
		w.allow(learningTime)
	}
}

// remove takes servers out of the cluster as the manual says.
func (w *world) remove(servers ...*server) {
	w.awaitClientsKnowOthers(servers...)
	for _, s := range servers {
		if hasShards(w.shape) {
			w.perform(w.member("drain", s)...)
		}
	}
	w.perform(w.member("remove", servers...)...)
	time.Sleep(w.upTo(time.Minute))
	if startsItself(w.shape) && w.mishap(2) {
		w.restartRemoved(servers)
	}
	w.retire(servers...)
}

func (w *world) shrink() {
	least := 1
	if hasShards(w.shape) {
		least = 3 // A drain is refused if too few servers would remain.
	}
	w.growTo(least + 1)
	if len(w.cluster.regulars()) > 3 && w.mishap(3) {
		dead := pick(w, w.cluster.servers...)
		w.checkHealth()
		w.awaitClientsKnowOthers(dead)
		w.kill(dead)
		w.remove(dead)
		return
	}
	w.remove(pick(w, w.cluster.servers...))
}

// relocate moves the cluster to new machines. Existing clients must find the new servers, even if they are idle during the move.
func (w *world) relocate() {
	idle, partial := w.mustConnect(w.cluster, serviceName), w.mustConnect(w.cluster, serviceName)
	defer idle.close()
	defer partial.close()
	w.requireServed(idle, "a new client")
	old := slices.Clone(w.cluster.servers)
	forced := hasShards(w.shape) && w.mishap(3)
	if forced && w.oneIn(2) {
		defer w.pauseBalancing()()
	}
	w.growBy(3)
	w.allow(learningTime)
	if forced && w.removeByForce(old) {
		w.retire(old...)
		old = nil
		for _, s := range w.cluster.servers { // Promote the new servers: those after the fifth are learners, and no drain has run.
			w.must(w.member("promote", s)...)
		}
	}
	for _, s := range old {
		_ = partial.writeOnce(len(w.ledgers)-1, w.callMax()) // Keep this client active in only one group. The write may fail.
		w.remove(s)
	}
	w.checkServiceFollows()
	w.require(w.serves(idle), ruleProgress, "an idle client has lost the cluster")
	w.require(w.serves(partial), ruleProgress, "a client of one group has lost the others")
}

// removeByForce runs `member remove --force`, and reports whether the servers were removed. The command may refuse, but
// once it has changed group 1, it must complete.
func (w *world) removeByForce(servers []*server) bool {
	args := append(w.member("remove", servers...), "--force")
	err := w.attempt(args...)
	if err != nil {
		_, err = w.repeat(args...)
	}
	if err != nil && !strings.Contains(err.Error(), "group 1 has changed") {
		return false
	}
	w.require(err, ruleProgress, "a forced removal does not end")
	return true
}

// changeAddresses moves one server, all servers in turn, or all at once.
func (w *world) changeAddresses() {
	switch choice := w.random.IntN(3); {
	case w.way == asPod: // A pod keeps its name.
		w.renumber()
	case choice == 0:
		w.moveWithDisks(w.cluster.servers...)
	case choice == 1:
		w.moveWithDisks(pick(w, w.cluster.servers...))
	default:
		for _, s := range shuffled(w, w.cluster.servers) {
			w.moveWithDisks(s)
		}
	}
}

// moveWithDisks moves the data directories of servers to new machines with new addresses.
func (w *world) moveWithDisks(moved ...*server) {
	defer w.disturbArchive()()
	all := len(moved) == len(w.cluster.servers)
	if !all {
		w.awaitClientsKnowOthers(moved...)
	}
	w.stop(moved...)
	if all { // Restart the clients: no server is left to give them the new addresses.
		w.service.suspend()
		w.killArchiver()
	}
	for _, s := range moved {
		old, oldDatabase := s.dir(), s.databaseDir()
		s.machine = w.newServerMachine()
		w.own(os.Rename(old, s.dir()))
		if err := os.Rename(oldDatabase, s.databaseDir()); !errors.Is(err, os.ErrNotExist) {
			w.own(err)
		}
		if w.hasCertificates() {
			w.certify(s)
		}
	}
	w.writeConfig(w.cluster, w.cluster.file)
	w.start(moved...)
	if all {
		w.startArchiver()
	}
	for _, s := range startingAs(fromFile, moved) {
		w.perform(append(w.member("address", s), s.address())...)
	}
	w.awaitMembership(moved...)
	w.checkHealth()
	if all {
		w.service.connect()
		w.service.resume()
	}
	w.allow(15 * time.Second) // Running clients learn a new address within ten seconds.
}

// joinFromServer adds a server with the configuration that `oarlock join --from` writes, and makes it the leader.
func (w *world) joinFromServer() {
	if len(w.cluster.servers) >= serversMax {
		return
	}
	from := pick(w, w.cluster.servers...)
	s := w.list(w.cluster, nil)
	s.file = filepath.Join(s.machine.Dir, "cluster.toml")
	args := []string{"join", s.file, s.String(), "--from", from.address(), "--address", s.address(), "--data", s.dir()}
	if w.hasCertificates() {
		files := w.authority.files(w.cluster.id.String() + "-" + s.String())
		args = append(args, "--client-address", s.address(),
			"--server-certificate", files.Certificate, "--server-key", files.Key, "--server-authorities", files.Authorities)
	}
	if w.hostNames && !w.tls {
		args = append(args, "--insecure")
	}
	w.must(args...)
	settings, err := os.ReadFile(s.file) // As the command advises, add the address of the metrics, which later checks read.
	w.own(err)
	withMetrics := strings.Replace(string(settings), "\n[metrics]\n", fmt.Sprintf("\n[metrics]\nlisten = \"0.0.0.0:%d\"\n", metricsPort), 1)
	w.own(os.WriteFile(s.file, []byte(withMetrics), 0o600))
	w.start(s)
	w.awaitGroups(s)
	w.must(w.member("add", s)...)
	if _, err := w.try("leader", "transfer", w.cluster.file, s.String()); err == nil && w.tls { // The transfer fails if s has joined as a learner.
		w.allow(5 * time.Second)
		reader := w.mustConnect(w.cluster, readerName, only(s))
		w.requireReadOnly(reader)
		reader.close()
	}
	w.requireServed(w.service.writer, "the service")
	w.checkHealthAfter(func() { // Rejoin s with the shared configuration file, which later steps expect.
		w.stop(s)
		s.file = w.cluster.file
		w.replaceDisk(s)
	})
}

// checkHealthAfter grows the cluster so that it tolerates the loss of one server, calls change, and then checks the
// cluster's health.
func (w *world) checkHealthAfter(change func()) {
	w.growTo(3)
	w.must("member", "wait", w.cluster.file)
	if hasShards(w.shape) {
		w.must("balance", w.cluster.file)
	}
	defer w.disturbArchive()()
	change()
	w.checkHealth()
}

func (w *world) loseDisk() {
	w.checkHealthAfter(func() {
		s := pick(w, w.cluster.servers...)
		w.cutPower(s)
		mount := w.unmount(s)
		w.replaceDisk(s)
		if w.oneIn(3) {
			w.checkHealth()
			w.returnOldDisk(s, mount)
		}
	})
}

func (w *world) replaceDisk(s *server) {
	w.wipe(s)
	time.Sleep(w.upTo(time.Minute))
	if s.way == fromList && !w.cluster.beginsUnasked() && w.oneIn(2) {
		w.replaceByInvitation(s)
		return
	}
	if s.way != fromFile {
		w.replaceByItself(s)
		return
	}
	if w.oneIn(3) {
		w.refused("init", w.cluster.file, "--member", s.String())
	}
	w.must("join", w.cluster.file, s.String())
	w.start(s)
	w.awaitGroups(s)
	w.perform(w.member("replace", s)...)
}

// damageStore damages or deletes a file of a stopped server. The server may not notice, but must serve no wrong state.
func (w *world) damageStore() {
	w.checkHealthAfter(func() {
		s := pick(w, w.cluster.servers...)
		w.stop(s)
		w.damage(pick(w, w.filesIn(s.dir(), "log", "snapshots")...))
		w.start(s)
		w.allow(30 * time.Second)
		damaged := filepath.Join(s.dir(), "damaged")
		if _, err := w.try("member", "wait", w.cluster.file, "--timeout", "20s"); err == nil {
			w.own(os.RemoveAll(damaged)) // Remove the damaged files that an automatic repair may have set aside.
			time.Sleep(time.Minute)
			if len(w.alarms(w.cluster.servers)) == 0 {
				return
			}
		}
		s.process.Kill()
		w.logf("    server %v: %v", s, w.await(s.process))
		s.process = nil
		w.own(os.RemoveAll(damaged))
		if w.attempt("repair", w.cluster.file, s.String()) != nil {
			if _, err := w.try("repair", w.cluster.file, s.String()); err != nil {
				w.replaceDisk(s)
				return
			}
		}
		w.start(s)
		w.must("member", "wait", w.cluster.file)
		w.own(os.RemoveAll(damaged))
	})
}

// filesIn returns the non-empty files under the given subdirectories of dir, except for lock and reserve files.
func (w *world) filesIn(dir string, subdirectories ...string) (files []string) {
	for _, sub := range subdirectories {
		w.own(filepath.WalkDir(filepath.Join(dir, sub), func(path string, entry os.DirEntry, err error) error {
			if err != nil || entry.IsDir() || strings.HasPrefix(entry.Name(), "reserve") || entry.Name() == "LOCK" {
				return err
			}
			info, err := entry.Info()
			if err == nil && info.Size() > 0 {
				files = append(files, path)
			}
			return err
		}))
	}
	return files
}

func (w *world) damage(path string) {
	content, err := os.ReadFile(path)
	w.own(err)
	used := len(strings.TrimRight(string(content), "\x00"))
	switch at := w.random.IntN(max(1, used)); w.random.IntN(3) {
	case 0:
		w.logf("  deleting %s", path)
		w.own(os.Remove(path))
	case 1:
		w.logf("  cutting %s at byte %d of %d", path, at, used)
		w.own(os.Truncate(path, int64(at)))
	default:
		w.logf("  flipping a bit of %s at byte %d of %d", path, at, used)
		content[at] ^= 1 << w.random.IntN(8)
		w.own(os.WriteFile(path, content, 0o600))
	}
}

// unmountStates restarts one or all servers without their key-value database, as if its volume were not mounted.
func (w *world) unmountStates() {
	w.checkHealthAfter(func() {
		full := fullServers(w.cluster.servers)
		w.unmountStatesOf(pick(w, full, []*server{pick(w, full...)}))
	})
}

func (w *world) unmountStatesOf(some []*server) {
	w.stop(some...)
	for _, s := range some {
		w.own(os.Rename(filepath.Join(s.dir(), "kv-state"), filepath.Join(s.machine.Dir, "unmounted")))
	}
	w.start(some...)
	w.allow(30 * time.Second)
	w.checkSignals(w.cluster.servers)
	stopped := w.service.writer.writeOnce(0, w.callMax()) != nil
	for _, s := range some {
		if stopped {
			w.stop(s)
			w.own(errors.Join(os.RemoveAll(filepath.Join(s.dir(), "kv-state")), os.Rename(filepath.Join(s.machine.Dir, "unmounted"), filepath.Join(s.dir(), "kv-state"))))
			w.start(s)
		}
		w.own(os.RemoveAll(filepath.Join(s.machine.Dir, "unmounted")))
	}
}

// restartInTurn performs a rolling restart, as the manual describes.
func (w *world) restartInTurn() { w.restartEach(w.cluster.servers, func(*server) {}) }

func (w *world) restartEach(servers []*server, change func(*server)) {
	defer w.disturbArchive()()
	w.must("member", "wait", w.cluster.file)
	for _, s := range shuffled(w, servers) {
		w.service.stir()
		w.stop(s)
		change(s)
		w.start(s)
		w.must("member", "wait", w.cluster.file)
	}
}

// doChores runs routine admin commands, sometimes with an outdated configuration file. They must not change the
// application's state.
func (w *world) doChores() {
	file, s := w.cluster.file, pick(w, fullServers(w.voters())...)
	switch w.random.IntN(6) {
	case 0:
		w.perform("snapshot", file)
	case 1:
		w.perform("leader", "step-down", file)
	case 2:
		w.transferTo(s)
	case 3:
		if len(fullServers(w.voters())) > 1 {
			w.perform(w.member("demote", s)...)
			w.perform(w.member("promote", s)...)
		}
	case 4:
		for _, args := range [][]string{{"status"}, {"snapshot"}, {"verify"}, {"leader", "step-down"}, {"init"}} {
			_, _ = w.try(append(args, w.cluster.oldFile)...) // Ignore errors: the servers in the old file may be gone.
		}
	default:
		w.injectFault()
		w.checkHealth()
	}
}

func (w *world) transferTo(s *server) {
	args := []string{"leader", "transfer", w.cluster.file, s.String()}
	if w.faultless {
		w.service.stir()
		time.Sleep(w.upTo(time.Second))
		w.require(w.eventually(func() error { return w.transferUnlessBusy(s, args) }), ruleProgress, taskOf(args))
	} else if w.attempt(args...) != nil {
		w.returnVotes()
		w.must(args...)
	}
}

// transferUnlessBusy runs a transfer without faults. The leader may refuse it only because s was in a slow call.
func (w *world) transferUnlessBusy(s *server, args []string) error {
	began := w.Elapsed()
	_, err := w.tryPatiently(args...)
	wasBusy := s.busyUntil > began
	if err != nil && !(wasBusy && strings.Contains(err.Error(), "is still executing its log")) {
		w.fail(ruleProgress, taskOf(args), err)
	}
	return err
}

// program simulates an admin program in Go: it calls main with a new client that has the operator's rights.
func (w *world) program(name string, main func(context.Context, *connection) error) error {
	w.logf("  a program calls %s", name)
	k := w.mustConnect(w.cluster, operatorName)
	defer k.close()
	return w.asClient(w.taskMax(), func(ctx context.Context) error { return main(ctx, k) })
}
