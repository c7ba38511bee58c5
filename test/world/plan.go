//go:build linux

package world

import (
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"time"
)

// shape is the configuration of a run: the cluster's layout, its features and the kinds of faults.
type shape struct {
	servers, groups, shards int // initial counts; groups includes group 1
	way                     way
	zones, tls              bool
	secret                  bool // TLS comes from the secret, and not from certificates
	twoZones, followVoters  bool
	model                   bool // the application is a Model, not the key-value store
	tables                  bool // the Model keeps its data in tables
	atomic                  atomicReleases
	edit                    edit
	startsAtLevel1          bool
	onDisk                  bool // the key-value store keeps its keys on disk
	pebbleLog, autoRepair   bool
	withoutWitness          bool // for a scene that needs the application on every server
	shortLog                bool // the servers take many snapshots, and keep little log
	slowTiming, leaseReads  bool
	earlyElections          bool // turns them on although the timing is slow
	replaceAfter            time.Duration
	archive                 archiveKind
	faults                  []fault
	faultless               bool // nothing fails, and the operator makes no mistake, but the application is slow
	environment
}

type archiveKind int

const (
	noArchive archiveKind = iota
	archiveByCommand
	archiveInServers
)

// A move is an operator's procedure, together with its checks. No fault is active when it begins or ends.
type move struct {
	name   string
	weight int
	fits   func(shape) bool // reports whether the move applies to a cluster; nil means always
	run    func(*world)
}

func hasShards(s shape) bool    { return s.shards > 0 }
func hasArchive(s shape) bool   { return s.archive != noArchive }
func hasArchiver(s shape) bool  { return s.archive == archiveByCommand }
func hasModel(s shape) bool     { return s.model }
func hasTLS(s shape) bool       { return s.tls }
func hasSecret(s shape) bool    { return s.secret }
func isSlow(s shape) bool       { return s.slow }
func isFast(s shape) bool       { return !s.slow }
func isFaultless(s shape) bool  { return s.faultless }
func hasNames(s shape) bool     { return s.hostNames }
func hasList(s shape) bool      { return s.way == fromList }
func startsItself(s shape) bool { return s.way != fromFile }

var moves = []move{
	{"faults", 8, nil, (*world).overlapFaults},
	{"outage", 2, nil, (*world).stopSomeServers},
	{"power-cut", 3, nil, (*world).cutAllPower},
	{"standstill", 2, nil, (*world).standStill},
	{"chores", 3, nil, (*world).doChores},
	{"restart", 1, nil, (*world).restartInTurn},
	{"grow", 4, nil, (*world).grow},
	{"shrink", 2, nil, (*world).shrink},
	{"relocate", 1, nil, (*world).relocate},
	{"new-address", 1, nil, (*world).changeAddresses},
	{"freed-address", 3, func(s shape) bool { return s.way != asPod }, (*world).reuseAddress},
	{"join-from", 1, nil, (*world).joinFromServer},
	{"lost-disk", 2, nil, (*world).loseDisk},
	{"dead-server", 6, func(s shape) bool { return s.way != asPod }, (*world).loseServer},
	{"witness", 10, allowsWitness, (*world).relyOnWitness},
	{"full-member", 2, allowsWitness, (*world).promoteWitness},
	{"missing-disks", 4, startsItself, (*world).forgetDisks},
	{"other-list", 2, hasList, (*world).changeList},
	{"new-cluster", 4, startsItself, (*world).beginAnew},
	{"damage", 2, nil, (*world).damageStore},
	{"lost-state", 2, func(s shape) bool { return s.onDisk }, (*world).unmountStates},
	{"missing-logs", 3, nil, (*world).missLogs},
	{"missing-part", 2, nil, (*world).missPart},
	{"backup", 4, nil, (*world).backUp},
	{"bad-backup", 1, nil, (*world).misleadBackupSignals},
	{"history", 3, nil, (*world).backUpHistory},
	{"deposed-leader", 2, nil, (*world).backUpDeposedLeader},
	{"rollback", 4, nil, (*world).rollBack},
	{"restore", 2, nil, (*world).restoreCluster},
	{"recover", 1, nil, (*world).recoverCluster},
	{"restored-volumes", 2, nil, (*world).restoreVolumes},
	{"archived-time", 5, hasArchive, (*world).restoreArchivedTime},
	{"archive-end", 2, hasArchive, (*world).restoreArchiveEnd},
	{"lost-object", 1, hasArchive, (*world).loseObject},
	{"destination", 2, hasArchiver, (*world).failDestination},
	{"neglected-archive", 2, hasArchive, (*world).neglectArchive},
	{"second-archiver", 1, hasArchiver, (*world).startSecondArchiver},
	{"passing-set", 2, hasShards, (*world).createAndDeleteSet},
	{"move-shards", 3, hasShards, (*world).moveShards},
	{"deleted-set", 1, hasShards, (*world).deleteSetByMistake},
	{"lost-shard", 2, hasShards, (*world).recoverShards},
	{"lost-zone", 2, func(s shape) bool { return s.zones && !s.twoZones && hasShards(s) }, (*world).loseZone},
	{"zone-status", 3, func(s shape) bool { return s.zones }, (*world).tryZoneLoss},
	{"unfit-server", 2, func(s shape) bool { return s.model && hasShards(s) }, (*world).addUnfitServers},
	{"upgrade", 5, hasModel, (*world).advanceUpgrade},
	{"level", 8, func(s shape) bool { return s.startsAtLevel1 }, (*world).advanceLevel},
	{"divergence", 2, func(s shape) bool { return s.model && !hasShards(s) && s.groups == 1 }, (*world).resolveDivergence},
	{"certificates", 2, hasTLS, (*world).changeCredentials},
	{"saturation", 8, isSlow, (*world).saturate},
	{"catch-up", 6, isSlow, (*world).catchUp},
	{"wrong-mtu", 2, isFast, (*world).dropLargePackets},
	{"follower-links", 3, nil, (*world).cutFollowerLinks},
	{"slow-server", 2, isFast, (*world).slowDownLeader},
	{"name-servers", 2, hasNames, (*world).loseNameServers},
	{"renumber", 2, hasNames, (*world).renumber},
	{"slow-call", 8, isFaultless, (*world).callSlowly},
	{"overload", 3, isFaultless, (*world).overload},
}

// routineMoves are the moves that need no fault and no mistake.
var routineMoves = []string{
	"chores", "restart", "grow", "shrink", "relocate", "new-address", "full-member", "backup", "rollback", "restore", "archived-time",
	"passing-set", "move-shards", "upgrade", "level", "certificates", "saturation", "renumber", "slow-call", "overload",
}

func (m move) appliesTo(s shape) bool {
	return (m.fits == nil || m.fits(s)) && (!s.faultless || slices.Contains(routineMoves, m.name))
}

// conditions are the words of ONLY that name no move, but a kind of run.
var conditions = map[string]func(shape) bool{
	"secret":       hasSecret,
	"faultless":    isFaultless,
	"faulty":       func(s shape) bool { return !s.faultless },
	"slow":         isSlow,
	"fast":         func(s shape) bool { return !s.slow },
	"file":         func(s shape) bool { return s.way == fromFile },
	"list":         hasList,
	"pods":         func(s shape) bool { return s.way == asPod },
	"replacing":    func(s shape) bool { return s.replaceAfter > 0 },
	"following":    func(s shape) bool { return s.followVoters && hasShards(s) },
	"on-disk":      func(s shape) bool { return s.onDisk && s.shortLog },
	"tables":       func(s shape) bool { return s.tables },
	"atomic":       func(s shape) bool { return s.atomic != neverAtomic },
	"slow-lookups": func(s shape) bool { return s.lookupTime > time.Second },
}

// A slow environment or application gets fewer steps, because each costs more processor time.
const stepsPerRun, stepsPerSlowRun = 10, 5

// step is one move in a plan. It has its own seed, so that it makes the same choices if other steps are left out.
type step struct {
	move
	seed uint64
}

type plan struct {
	shape
	steps []step
}

// newPlan returns the plan of the scene that the only word names, or else a random one.
func newPlan(seed uint64, words []string) (plan, error) {
	if at := slices.IndexFunc(scenes, func(s scene) bool { return slices.Equal(words, []string{s.name}) }); at >= 0 {
		return scenes[at].plan(), nil
	}
	return randomPlan(seed, words)
}

// randomPlan chooses a cluster configuration, and draws the steps from a random subset of the moves that apply to it. If the
// list of words names moves, it uses those instead. The run also meets the conditions in that list.
func randomPlan(seed uint64, words []string) (plan, error) {
	random, surroundings := rand.New(rand.NewPCG(seed, 0)), rand.New(rand.NewPCG(seed, 2))
	only := slices.DeleteFunc(slices.Clone(words), func(word string) bool { return conditions[word] != nil })
	for attempt := range uint64(10_000) {
		p := plan{shape: newShape(random)}
		if (seed+attempt)%3 == 0 {
			p.slowDown(surroundings)
		}
		if ((seed-1)/faultyShortSeeds+attempt)%2 == 1 {
			p.faultless, p.callTime = true, oneOf(surroundings, 700*time.Millisecond, 2*time.Second, 5*time.Second, 10*time.Second)
		}
		p.tables = p.model && (seed+attempt/2)%2 == 0
		if p.tables {
			p.atomic = oneOf(rand.New(rand.NewPCG(seed, attempt)), neverAtomic, firstAtomic, secondAtomic, alwaysAtomic, alwaysAtomic)
		}
		p.earlyElections = p.slowTiming && rand.New(rand.NewPCG(seed, 3)).IntN(2) == 0
		p.secret = p.tls && rand.New(rand.NewPCG(attempt, seed)).IntN(2) == 0
		p.useHostNames()
		if slices.ContainsFunc(words, func(word string) bool { return conditions[word] != nil && !conditions[word](p.shape) }) {
			continue
		}
		var chosen []move
		for _, m := range moves {
			if m.appliesTo(p.shape) && (slices.Contains(only, m.name) || len(only) == 0 && random.IntN(2) == 0) {
				chosen = append(chosen, m)
			}
		}
		if len(chosen) == 0 || len(chosen) < len(only) {
			continue
		}
		p.steps = drawSteps(chosen, random)
		if p.slow || p.faultless {
			p.steps = p.steps[:stepsPerSlowRun]
		}
		return p, nil
	}
	return plan{}, fmt.Errorf("no cluster has all of the moves %q; test/world/plan.go lists them", words)
}

// drawSteps returns the steps of a full run. Each move is as likely as its weight says.
func drawSteps(from []move, random *rand.Rand) (steps []step) {
	var weighted []move
	for _, m := range from {
		weighted = append(weighted, slices.Repeat([]move{m}, m.weight)...)
	}
	for range stepsPerRun {
		steps = append(steps, step{weighted[random.IntN(len(weighted))], random.Uint64()})
	}
	return steps
}

func newShape(random *rand.Rand) shape {
	oneIn := func(n int) bool { return random.IntN(n) == 0 }
	s := shape{
		servers: []int{1, 2, 3, 3, 3, 3, 4, 5}[random.IntN(8)], groups: 1, zones: oneIn(2), tls: oneIn(4), model: oneIn(2),
		pebbleLog: oneIn(4), autoRepair: oneIn(3), shortLog: oneIn(3), slowTiming: !oneIn(6), leaseReads: oneIn(2),
		archive: []archiveKind{noArchive, archiveByCommand, archiveByCommand, archiveInServers}[random.IntN(4)],
	}
	switch random.IntN(5) {
	case 0:
		s.groups = 2 + random.IntN(2)
	case 1, 2:
		s.shards = 1 + random.IntN(4)
	}
	if s.model {
		s.edit = []edit{editMigration, editMigration, editMigration, editNewField, editNewField, editInitialValue}[random.IntN(6)]
	} else {
		s.onDisk = s.groups == 1 && oneIn(3)
	}
	s.way = oneOf(random, fromFile, fromList)
	if s.groups == 1 && !hasShards(s) && oneIn(4) { // Pods join only one group.
		s.way = asPod
	}
	s.twoZones = s.zones && oneIn(2)
	s.followVoters = s.twoZones && !oneIn(3)
	s.replaceAfter = oneOf(random, 0, 0, time.Second, 40*time.Second) // A second counts as five election timeouts.
	for len(s.faults) == 0 {
		s.faults = slices.DeleteFunc(slices.Clone(faults), func(fault) bool { return oneIn(2) })
	}
	s.startsAtLevel1 = s.edit != editInitialValue && oneIn(3) // Only level 2 logs the initial state.
	return s
}

// slowDown gives the run a slow environment.
func (s *shape) slowDown(random *rand.Rand) {
	s.environment = newEnvironment(random)
	s.slowTiming = s.slowTiming && random.IntN(3) != 0 // The default timing must work there.
}

func (s shape) hasCertificates() bool { return s.tls && !s.secret }

// useHostNames gives pods their names, and adds the fault of all clusters with names.
func (s *shape) useHostNames() {
	if s.way == asPod && !s.hostNames {
		s.hostNames, s.lookupTime = true, time.Millisecond
	}
	if s.hostNames {
		s.faults = append(s.faults, failingLookups)
	}
}

func (s shape) String() string {
	words := []string{fmt.Sprintf("%d servers, %d groups, %d shards, from %s", s.servers, s.groups, s.shards, s.way)}
	for _, trait := range []struct {
		has  bool
		name string
	}{
		{s.faultless, fmt.Sprint("no faults, slow calls of ", s.callTime)},
		{s.model, "a Model whose second release has " + string(s.edit)},
		{s.tables, "tables"},
		{s.atomic != neverAtomic, "atomic commands in " + string(s.atomic)},
		{!s.model, "the key-value store"},
		{s.onDisk, "keys on disk"},
		{s.startsAtLevel1, "level 1"},
		{s.zones, "zones"},
		{s.twoZones, "only two of them"},
		{s.followVoters, "shards that follow the voters"},
		{s.hasCertificates(), "TLS"},
		{s.secret, "the secret"},
		{s.pebbleLog, "the Pebble log"},
		{s.autoRepair, "log.repair"},
		{s.shortLog, "a short log"},
		{s.slowTiming, "slow timing"},
		{s.earlyElections, "early elections"},
		{s.leaseReads, "lease reads"},
		{s.replaceAfter > 0, fmt.Sprint("replacement after ", s.replaceAfter)},
		{s.archive == archiveByCommand, "an archiver"},
		{s.archive == archiveInServers, "archivers in the servers"},
	} {
		if trait.has {
			words = append(words, trait.name)
		}
	}
	if s.slow {
		words = append(words, s.describe())
	}
	return strings.Join(words, ", ")
}
