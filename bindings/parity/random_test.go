package parity

import (
	"cmp"
	"flag"
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"

	"github.com/oarlock/oarlock"
	"github.com/oarlock/oarlock/internal/testcluster"
)

var stepsFlag = flag.Int("steps", 16, "number of random operations")

// A counterOracle knows the bounds of the counter. Every command adds 1.
type counterOracle struct {
	t            *testing.T
	acknowledged uint64
	unknown      uint64 // commands that may or may not be executed
	latest       uint64 // the highest value that any answer has shown
}

// recordAdd checks the answer to one `add` request. Requests must not overlap.
func (o *counterOracle) recordAdd(server, answer string) {
	o.t.Helper()
	switch {
	case strings.HasPrefix(answer, "ok "):
		o.acknowledged++
		o.latest++ // The command itself must have raised the counter.
		o.checkValue(server, answer)
	case strings.HasPrefix(answer, "error unknown "):
		o.unknown++
	}
}

// checkValue fails the test if an answer shows that a command was lost, or was executed twice or after a refusal.
func (o *counterOracle) checkValue(server, answer string) {
	o.t.Helper()
	value := parseNumber(strings.TrimPrefix(answer, "ok "))
	if value < max(o.acknowledged, o.latest) || value > o.acknowledged+o.unknown {
		o.t.Fatalf("%s has the value %d after %d acknowledged and %d unknown commands; it must be at least %d",
			server, value, o.acknowledged, o.unknown, o.latest)
	}
	o.latest = value
}

// A randomRun applies random operations to a cluster of three to five voters. All voters run between two operations.
type randomRun struct {
	*cluster
	random  *rand.Rand
	oracle  counterOracle
	voters  []int
	lastID  int
	working map[*process]bool // the processes that have received the request `work`

	deployed uint64              // the highest version of the processes that start now
	highest  map[*process]uint64 // the highest version of each process
	active   uint64              // the version that the group must have
	held     bool
}

func TestRandomOperationsOnMixedLanguagesKeepTheCounter(t *testing.T) {
	seed := testcluster.Seed(t)
	r := &randomRun{
		random: rand.New(rand.NewPCG(seed, 0)), oracle: counterOracle{t: t}, voters: []int{1, 2, 3}, lastID: 3,
		working: map[*process]bool{}, highest: map[*process]uint64{}, deployed: 2, active: 2,
	}
	// The languages take turns, so a restarted server often opens a store that another language has written.
	launches := r.random.IntN(len(languages))
	r.cluster = newCluster(t, func() string { launches++; return languages[launches%len(languages)] })
	// Frequent snapshots make servers restore snapshots that another language has written.
	r.settings = []string{"log.repair=true", "snapshots.log_bytes=1KiB", "snapshots.keep_bytes=8KiB", "program.version=2"}
	for _, i := range r.random.Perm(len(r.voters)) {
		r.launch(r.voters[i]).expect(r.runRequest(r.voters...), "ok")
	}
	for _, id := range r.voters {
		r.servers[id].expect("ready MS", "ok")
	}
	r.checkVersionsAndStates()
	for range *stepsFlag {
		r.deployOrHold()
		r.step()
		r.checkAllVoters()
		r.checkVersionsAndStates()
	}
}

// step runs one operation. The order of the shuffled voters decides which servers the operation affects.
func (r *randomRun) step() {
	r.random.Shuffle(len(r.voters), func(i, j int) { r.voters[i], r.voters[j] = r.voters[j], r.voters[i] })
	target, other := r.voters[0], r.voters[1]
	operations := []string{"kill", "restart", "transfer"}
	if len(r.voters) < 5 {
		operations = append(operations, "join")
	}
	if len(r.voters) > 3 {
		operations = append(operations, "leave", "remove")
	} else if !r.repairHasStarted(target) { // A server repairs itself only once.
		operations = append(operations, "damage", "damage")
	}
	operation := operations[r.random.IntN(len(operations))]
	r.t.Logf("%s: %s", operation, r.servers[target].name)
	if operation == "damage" {
		r.loseWritesUntilRepair(target, other, r.voters[2], func(p *process) {
			r.oracle.recordAdd(p.name, p.expect("add MS 1", "ok .*"))
		})
		r.makeLeader(target)
		return
	}
	// Only a killed process may be the writer: the other operations need the target to answer requests.
	writer := r.servers[other]
	if operation == "kill" && r.random.IntN(2) == 0 {
		writer = r.servers[target]
	}
	checkFeedAndWaiter := r.followAndWatch(r.servers[other])
	answers := r.writeInBackground(writer)
	r.apply(operation, target, other)
	for answer := range answers {
		r.oracle.recordAdd(writer.name, answer)
	}
	checkFeedAndWaiter()
}

// followAndWatch opens a feed and starts a waiting query. The returned function checks that the query is answered, and
// that the feed has as many commands as the counter has gained in the meantime.
func (r *randomRun) followAndWatch(server *process) (check func()) {
	mark := func() (value, index uint64) {
		words := strings.Fields(server.await("append MS 0", "ok .*"))
		return parseNumber(words[1]), parseNumber(words[2])
	}
	value, index := mark()
	server.expect(fmt.Sprint("follow MS ", index+1), "ok")
	server.expect(fmt.Sprint("watch MS ", value+1), "ok")
	return func() {
		r.oracle.recordAdd(server.name, server.expect("add MS 1", "ok .*"))
		watched := lastNumber(server.expect("watched", "ok .*"))
		endValue, endIndex := mark()
		if watched <= value || watched > endValue {
			r.t.Fatalf("%s waited for more than %d and got %d; the value is %d", server.name, value, watched, endValue)
		}
		for index < endIndex {
			words := strings.Fields(server.expect("next", "ok (gone|[0-9]+) [0-9]+"))
			if words[1] == "gone" {
				r.t.Log("the log was cut before the feed was read")
				return
			}
			if parseNumber(words[1]) <= index {
				r.t.Fatalf("the feed of %s has index %s after %d", server.name, words[1], index)
			}
			index, value = parseNumber(words[1]), value+parseNumber(words[2])
		}
		if index != endIndex || value != endValue {
			r.t.Fatalf("the feed of %s sums to %d at index %d, want %d at %d", server.name, value, index, endValue, endIndex)
		}
	}
}

// writeInBackground sends commands one after another. Some have so short a timeout that their outcome is unknown.
func (r *randomRun) writeInBackground(writer *process) <-chan string {
	requests := make([]string, 30)
	for i := range requests {
		requests[i] = []string{"add 1 1", "add MS 1", "add MS 1"}[r.random.IntN(3)]
	}
	answers := make(chan string, len(requests))
	go func() {
		defer close(answers)
		for _, request := range requests {
			answer := writer.ask(request)
			answers <- answer
			if answer == exitedAnswer {
				return
			}
		}
	}()
	return answers
}

func (r *randomRun) apply(operation string, target, other int) {
	server := r.servers[target]
	switch operation {
	case "kill":
		server.kill()
		r.launch(target).expect(r.runRequest(r.voters...), "ok")
		r.servers[target].expect("ready MS", "ok")
	case "restart":
		server.exit()
		r.launch(target).expect(r.joinRequest(other), "ok")
	case "transfer":
		r.makeLeader(target)
	case "join":
		r.lastID++
		r.launch(r.lastID).expect(r.joinRequest(target), "ok")
		r.voters = append(r.voters, r.lastID)
	case "leave":
		server.await("leave MS", "ok")
		server.exit()
		r.voters = r.voters[1:]
	case "remove":
		r.servers[other].await(fmt.Sprint("remove MS ", target), "ok")
		server.kill()
		r.voters = r.voters[1:]
	}
}

// checkAllVoters checks that all voters agree on the members and the counter, and that only the leader works.
func (r *randomRun) checkAllVoters() {
	for _, id := range r.voters {
		server := r.servers[id]
		server.await("voters MS", "ok "+joinIDs(slices.Sorted(slices.Values(r.voters))))
		if !r.working[server] {
			server.expect("work", "ok")
			r.working[server] = true
		}
	}
	// A command with an unknown outcome may still be executed between two reads. Since the oracle forbids a value to
	// fall, the voters are equal as soon as one round of reads shows no rise.
	for previous, rounds := uint64(0), 0; rounds == 0 || r.oracle.latest != previous; rounds++ {
		previous = r.oracle.latest
		for _, id := range r.voters {
			r.oracle.checkValue(r.servers[id].name, r.servers[id].await("get MS", "ok .*"))
		}
	}
	r.awaitWorkOnlyOnLeader(r.voters...)
}

// deployOrHold sometimes deploys the next version, which a server runs after its next start, or toggles the hold.
func (r *randomRun) deployOrHold() {
	switch choice := r.random.IntN(8); {
	case choice < 4 && r.deployed < 9:
		r.deployed++
		r.settings = append(r.settings, fmt.Sprint("program.version=", r.deployed))
	case choice == 4 || choice == 5 && r.held:
		action := oarlock.UpgradeHold
		if r.held {
			action = oarlock.UpgradeRelease
		}
		r.held = !r.held
		r.servers[r.voters[0]].await(upgradeRequest(action), "ok .*")
	}
}

// checkVersionsAndStates checks that the group has the highest version that all voters implement, unless it is held,
// and that the state checks report no difference between the languages.
func (r *randomRun) checkVersionsAndStates() {
	common := r.deployed
	for _, id := range r.voters {
		server := r.servers[id]
		r.highest[server] = cmp.Or(r.highest[server], r.deployed)
		common = min(common, r.highest[server])
	}
	if !r.held {
		r.active = common
	}
	r.t.Logf("version %d, held: %t", r.active, r.held)
	for _, id := range r.voters {
		r.servers[id].await("rules", fmt.Sprintf("ok %d true %t false", r.active, r.held))
	}
	server := r.servers[r.voters[0]]
	if server.await("verify MS", "ok (equal|different)") != "ok equal" {
		r.t.Fatalf("the replicas differ: %s", server.ask("problems"))
	}
}
