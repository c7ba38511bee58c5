package raft

import (
	"maps"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

// story is the state of a running script.
type story struct {
	t               *testing.T
	c               *cluster
	pendingSnapshot SnapshotMeta
}

// storyCommands maps each command of a script to its implementation. Commands name servers by id, or use "all".
var storyCommands = map[string]func(s *story, words []string, options map[string]string){
	// "servers N [founders=N | voters=N] [drift=PPM] [key=value ...]" creates N stopped servers with empty disks. The
	// servers from witnesses=ID on are witnesses. With voters=N, the first N are already bootstrapped and the others can join.
	"servers": (*story).createServers,
	// "given IDS [log=terms] [term=T] [vote=ID] [commit=I] [snapshot=I] [members=M]" puts this state on the disks of
	// bootstrapped servers. A term followed by m is an entry with the membership M (see encodeMembership).
	"given": (*story).presetDisks,
	// "start IDS" starts servers. "crash ID [saves=N]" stops a server after N of its pending saves. "wipe ID" gives a
	// server a newly formatted disk.
	"start": func(s *story, words []string, _ map[string]string) { s.forEachHost(words, (*host).start) },
	"crash": func(s *story, words []string, o map[string]string) {
		s.forEachRunningHost(words, func(h *host) { h.crash(atoi("0" + o["saves"])) })
	},
	"wipe": (*story).wipe,
	// "forget ID from=I" removes the end of a stopped server's log.
	"forget": func(s *story, words []string, o map[string]string) {
		s.forEachHost(words, func(h *host) {
			h.disk.log.replaceFrom(Index(atoi(o["from"])), nil)
			h.disk.commit = min(h.disk.commit, h.disk.log.next()-1)
		})
	},
	// "wait D" runs the cluster for D. "timeout IDS" makes election timers expire now.
	"wait": func(s *story, words []string, _ map[string]string) { s.c.runFor(s.parseDuration(words[0])) },
	"timeout": func(s *story, words []string, _ map[string]string) {
		s.forEachRunningHost(words, (*host).expireElectionTimer)
	},
	// "pause ID D" gives a server no turns for D.
	"pause": func(s *story, words []string, _ map[string]string) {
		s.forEachHost(words[:1], func(h *host) { h.pausedUntil = s.c.now + s.parseDuration(words[1]) })
	},
	"propose": (*story).propose, // Usage: propose ID [count=N]
	// Usage: "transfer ID [to=ID]", "change ID [add=ID] [learn=ID] [promote=ID] [demote=ID] [remove=ID]", "cancel ID"
	// and "lease ID".
	"transfer": (*story).transfer,
	"change":   (*story).changeMembership,
	"cancel": func(s *story, words []string, _ map[string]string) {
		s.forEachRunningHost(words, func(h *host) { s.logResult(h, h.node.ChangeMembership(s.c.now, MembershipChange{Cancel: true})) })
	},
	"lease": func(s *story, words []string, _ map[string]string) {
		s.forEachRunningHost(words, func(h *host) {
			index, ok := h.node.Lease(s.c.now)
			s.c.logf("%d: lease %v at %d", h.id, ok, index)
		})
	},
	"read":    (*story).read,    // Usage: read ID READ...
	"cut":     (*story).cut,     // "cut A B" or "cut A->B" drops the messages on a link.
	"isolate": (*story).isolate, // "isolate ID" cuts all links of a server.
	"hold":    (*story).hold,    // "hold A->B" holds back the messages on a link.
	// "release A->B [count=N] [order=backwards] [copies=N]" delivers held messages. Without count, it also stops
	// holding new ones.
	"release": (*story).release,
	"heal":    func(s *story, _ []string, _ map[string]string) { clear(s.c.net.cutLinks) },
	"disk":    (*story).controlDisk, // Usage: disk ID stalls | saves | works
	"damage": func(s *story, words []string, _ map[string]string) {
		s.forEachHost(words, func(h *host) { h.snapshotDamaged = true })
	},
	"snapshot": (*story).takeSnapshot, // "snapshot IDS" takes a snapshot on each server.
	"begin-snapshot": func(s *story, words []string, _ map[string]string) {
		s.forEachHost(words, func(h *host) { s.pendingSnapshot, _ = h.takeSnapshot() })
	},
	"end-snapshot": func(s *story, words []string, _ map[string]string) {
		s.forEachHost(words, func(h *host) {
			h.reportSnapshot(s.pendingSnapshot)
			h.endTurn()
		})
	},
	// "want ID" makes a witness ask for a snapshot of everything that is committed.
	"want": func(s *story, words []string, _ map[string]string) {
		s.forEachRunningHost(words, func(h *host) { h.node.WantSnapshot(h.node.commit) })
	},
	"compact": (*story).compact, // Usage: compact ID through=I
	// "fills old=N [take=D]" caches only the last N entries. Reading older ones takes D.
	"fills": (*story).configureFills,
	"due":   (*story).setExpiryInterval, // "due D" gives the state machines an expiry at each multiple of D.
	"show":  func(s *story, words []string, _ map[string]string) { s.setHidden(words, false) },
	"hide":  func(s *story, words []string, _ map[string]string) { s.setHidden(words, true) },
	"time": func(s *story, _ []string, _ map[string]string) {
		for _, h := range s.c.hosts {
			if h.node == nil {
				continue
			}
			s.c.logf("%d: cluster time %v", h.id, time.Duration(h.node.ClusterTime(s.c.now)).Round(10*time.Millisecond))
		}
	},
	"say":  (*story).injectMessage, // "say A->B TYPE [field=value ...]" injects a message.
	"look": (*story).printStatus,
	"logs": (*story).printLogs, // "logs" prints the terms of every log, with m for membership entries.
}

// runCommand runs one command and returns its output.
func (s *story) runCommand(command string) string {
	if s.c != nil {
		s.c.transcript.Reset()
	}
	// The prefix hides output that another story already covers.
	command, quietly := strings.CutPrefix(command, "quietly ")
	words, options := []string{}, map[string]string{}
	for _, word := range strings.Fields(command) {
		if key, value, ok := strings.Cut(word, "="); ok {
			options[key] = value
		} else {
			words = append(words, word)
		}
	}
	do := storyCommands[words[0]]
	require.NotNil(s.t, do, "no command %q", words[0])
	do(s, words[1:], options)
	if quietly {
		return ""
	}
	return s.c.transcript.String()
}

func (s *story) parseDuration(word string) time.Duration {
	d, err := time.ParseDuration(word)
	require.NoError(s.t, err)
	return d
}

func (s *story) forEachHost(words []string, do func(h *host)) {
	for _, h := range s.c.hosts {
		if slices.Contains(words, "all") || slices.Contains(words, strconv.Itoa(int(h.id))) {
			do(h)
		}
	}
}

// forEachRunningHost is like forEachHost, but skips stopped servers.
func (s *story) forEachRunningHost(words []string, do func(h *host)) {
	s.forEachHost(words, func(h *host) {
		if h.node != nil {
			do(h)
		}
	})
}

func parseLink(word string) [2]ServerID {
	from, to, _ := strings.Cut(word, "->")
	return [2]ServerID{ServerID(atoi(from)), ServerID(atoi(to))}
}

func (s *story) createServers(words []string, o map[string]string) {
	s.c = newCluster(s.t, 1)
	s.c.transcript = &strings.Builder{}
	s.c.hiddenTypes = map[string]bool{"HeartbeatRequest": true, "HeartbeatResponse": true}
	count := atoi(words[0])
	initialMembers := count
	if o["founders"] != "" {
		initialMembers = atoi(o["founders"])
	}
	if o["voters"] != "" {
		initialMembers = 0
	}
	s.c.addHosts(count, initialMembers, func(g *Config) {
		g.ClockDriftPPM = uint32(atoi("0" + o["drift"]))
		g.Witness = o["witnesses"] != "" && int(g.ID) >= atoi(o["witnesses"])
		for key, field := range map[string]*int{
			"messageBytes": &g.MessageBytesMax, "inflightBytes": &g.InflightBytesMax,
			"inflightMessages": &g.InflightMessagesMax, "uncommittedBytes": &g.UncommittedBytesMax,
		} {
			if o[key] != "" {
				*field = atoi(o[key])
			}
		}
	})
	if o["voters"] != "" {
		m := Membership{}
		for _, h := range s.c.hosts[:atoi(o["voters"])] {
			m.Voters = append(m.Voters, Member{ID: h.id, Store: h.disk.store})
		}
		for _, h := range s.c.hosts[:len(m.Voters)] {
			h.disk.bootstrap = Birth{Membership: m, Complete: true}
		}
	}
}

// logResult logs the error of a call, if any, and ends the host's turn.
func (s *story) logResult(h *host, err error) {
	if err != nil {
		s.c.logf("%d: refused: %v", h.id, err)
	}
	h.endTurn()
}

func (s *story) transfer(words []string, o map[string]string) {
	s.forEachRunningHost(words, func(h *host) { s.logResult(h, h.node.TransferLeadership(s.c.now, ServerID(atoi("0"+o["to"])))) })
}

func (s *story) changeMembership(words []string, o map[string]string) {
	var c MembershipChange
	for _, kind := range []struct {
		word string
		kind ChangeKind
	}{
		{"add", ChangeAddVoter}, {"learn", ChangeAddLearner}, {"promote", ChangePromote}, {"demote", ChangeDemote}, {"remove", ChangeRemove},
	} {
		if o[kind.word] != "" {
			id := ServerID(atoi(o[kind.word]))
			c.Changes = append(c.Changes, Change{Kind: kind.kind, Member: Member{ID: id, Store: storeOf(id, 1)}})
		}
	}
	s.forEachRunningHost(words, func(h *host) { s.logResult(h, h.node.ChangeMembership(s.c.now, c)) })
}

func (s *story) presetDisks(words []string, o map[string]string) {
	if s.c.hosts[0].disk.bootstrap.IsZero() {
		s.c.presetBootstrap()
	}
	s.forEachHost(words, func(h *host) {
		if o["term"] != "" {
			h.disk.hardState.Term = Term(atoi(o["term"]))
		}
		if o["vote"] != "" {
			h.disk.hardState.Vote = ServerID(atoi(o["vote"]))
		}
		var entries []entry
		for k, word := range strings.FieldsFunc(o["log"], func(r rune) bool { return r == ',' }) {
			term, isMembership := strings.CutSuffix(word, "m")
			e := entry{term: Term(atoi(term)), kind: KindCommand, body: []byte{byte(k)}}
			if isMembership {
				e.kind, e.body = KindMembership, []byte(o["members"])
			}
			entries = append(entries, e)
		}
		h.disk.log.replaceFrom(1, withChainHashes(0, entries))
		h.disk.commit = Index(atoi("0" + o["commit"]))
		if o["snapshot"] != "" {
			e, _ := h.disk.log.at(Index(atoi(o["snapshot"])))
			h.disk.snapshot = SnapshotMeta{
				Group: DefaultGroup, Index: Index(atoi(o["snapshot"])), Term: e.term, Chain: e.chain,
				Membership: h.disk.bootstrap.Membership, Size: 1,
			}
			h.disk.log.compact(h.disk.snapshot.Index)
		}
	})
}

func (s *story) wipe(words []string, _ map[string]string) {
	s.forEachHost(words, func(h *host) {
		if h.node != nil {
			h.crash(0)
		}
		h.storeGeneration++
		h.disk = disk{log: testLog{first: 1}}
	})
}

func (s *story) propose(words []string, o map[string]string) {
	s.forEachRunningHost(words, func(h *host) {
		count := 1
		if o["count"] != "" {
			count = atoi(o["count"])
		}
		first, err := h.propose(uint32(count))
		if err != nil {
			s.c.logf("%d: refused: %v", h.id, err)
		} else {
			s.c.logf("%d: takes [%d,%d)", h.id, first, first+Index(count))
		}
		h.endTurn()
	})
}

func (s *story) read(words []string, _ map[string]string) {
	s.forEachRunningHost(words[:1], func(h *host) {
		for _, id := range words[1:] {
			if err := h.read(ReadID(atoi(id))); err != nil {
				s.c.logf("%d: refused: %v", h.id, err)
			}
		}
		h.endTurn()
	})
}

func (s *story) cut(words []string, _ map[string]string) {
	if strings.Contains(words[0], "->") {
		for _, word := range words {
			s.c.net.cutLinks[parseLink(word)] = true
		}
		return
	}
	a, b := ServerID(atoi(words[0])), ServerID(atoi(words[1]))
	s.c.net.cutLinks[[2]ServerID{a, b}], s.c.net.cutLinks[[2]ServerID{b, a}] = true, true
}

func (s *story) isolate(words []string, _ map[string]string) {
	s.forEachHost(words, func(h *host) {
		for _, other := range s.c.hosts {
			s.c.net.cutLinks[[2]ServerID{h.id, other.id}], s.c.net.cutLinks[[2]ServerID{other.id, h.id}] = true, true
		}
	})
}

func (s *story) hold(words []string, _ map[string]string) {
	for _, word := range words {
		s.c.net.heldLinks[parseLink(word)] = true
	}
}

func (s *story) release(words []string, o map[string]string) {
	for _, word := range words {
		w := parseLink(word)
		again := slices.Clone(s.c.net.heldMessages)
		for copies := atoi("0" + o["copies"]); copies > 1; copies-- {
			s.c.release(w[0], w[1], o["order"] == "backwards", atoi("0"+o["count"]))
			s.c.net.heldMessages = slices.Clone(again)
		}
		s.c.release(w[0], w[1], o["order"] == "backwards", atoi("0"+o["count"]))
		if o["count"] == "" {
			delete(s.c.net.heldLinks, w)
		}
	}
}

func (s *story) controlDisk(words []string, _ map[string]string) {
	s.forEachRunningHost(words[:1], func(h *host) {
		switch words[1] {
		case "stalls":
			h.diskStalled = true
		case "saves":
			h.completeSave()
			h.endTurn()
		case "works":
			h.diskStalled = false
			for range h.pendingSaves {
				h.scheduleSave()
			}
		default:
			s.t.Fatalf("a disk that %s", words[1])
		}
	})
}

func (s *story) takeSnapshot(words []string, _ map[string]string) {
	s.forEachRunningHost(words, func(h *host) {
		meta, ok := h.takeSnapshot()
		require.True(s.t, ok, "server %d has nothing to take a snapshot of", h.id)
		h.reportSnapshot(meta)
		h.endTurn()
	})
}

func (s *story) compact(words []string, o map[string]string) {
	s.forEachRunningHost(words, func(h *host) {
		h.compactTo(Index(atoi(o["through"])))
		h.endTurn()
	})
}

func (s *story) configureFills(_ []string, o map[string]string) {
	s.c.timing.cacheLag = atoi(o["old"])
	if o["take"] != "" {
		d := s.parseDuration(o["take"])
		s.c.timing.fillDelay = d
	}
}

func (s *story) setExpiryInterval(words []string, _ map[string]string) {
	for _, h := range s.c.hosts {
		h.expiryInterval = int64(s.parseDuration(words[0]))
		if h.node != nil {
			h.reportApplied()
			h.endTurn()
		}
	}
}

func (s *story) setHidden(words []string, hide bool) {
	for _, word := range words {
		if word == "heartbeats" {
			s.c.hiddenTypes["HeartbeatRequest"], s.c.hiddenTypes["HeartbeatResponse"] = hide, hide
			continue
		}
		s.c.hiddenTypes[word] = hide
	}
}

func (s *story) printStatus(_ []string, _ map[string]string) {
	for _, h := range s.c.hosts {
		s.c.logf("%s", h.describe())
	}
}

func (s *story) printLogs(_ []string, _ map[string]string) {
	for _, h := range s.c.hosts {
		if h.node == nil {
			continue
		}
		s.c.logf("%d: %s", h.id, describeLog(h))
	}
}

// injectMessage delivers a made-up message. Fields that the command does not set are zero.
func (s *story) injectMessage(words []string, o map[string]string) {
	w := parseLink(words[0])
	m := Message{Group: DefaultGroup, From: w[0], To: w[1], FromStore: s.c.host(w[0]).disk.store, FromRun: s.c.host(w[0]).run}
	for t := MessagePreVoteRequest; t <= MessageTransferRequest; t++ {
		if t.String() == words[1] {
			m.Type = t
		}
	}
	require.NotZero(s.t, m.Type, "no message type %q", words[1])
	numbers := map[string]func(v int){
		"term": func(v int) { m.Term = Term(v) }, "round": func(v int) { m.Round = Round(v) },
		"prev":     func(v int) { m.PrevIndex, m.First, m.Next = Index(v), Index(v+1), Index(v+1) },
		"prevTerm": func(v int) { m.PrevTerm = Term(v) }, "commit": func(v int) { m.Commit = Index(v) },
		"last": func(v int) { m.LastIndex = Index(v) }, "lastTerm": func(v int) { m.LastTerm = Term(v) },
		"forced": func(v int) { m.Forced = v != 0 }, "store": func(v int) { m.FromStore = storeOf(w[0], v) },
		"match": func(v int) { m.Match = Index(v) },
		"snapshot": func(v int) {
			m.Snapshot = SnapshotMeta{Group: DefaultGroup, Index: Index(v), Term: m.Term, Membership: s.c.host(w[1]).disk.bootstrap.Membership}
		},
	}
	for _, key := range slices.Sorted(maps.Keys(o)) {
		require.Contains(s.t, numbers, key)
	}
	for _, key := range []string{"term", "prev", "prevTerm", "commit", "round", "last", "lastTerm", "forced", "store", "match", "snapshot"} {
		if o[key] != "" {
			numbers[key](atoi(o[key]))
		}
	}
	s.c.logf("  %d->%d %s  (made up)", w[0], w[1], describeMessage(m))
	s.c.deliver(m, s.c.now)
	s.c.runFor(0)
}
