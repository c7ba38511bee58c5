package replica

import (
	"cmp"
	"fmt"
	"regexp"
	"slices"
	"strings"

	"github.com/oarlock/oarlock/internal/wire"
	"github.com/oarlock/oarlock/raft"
)

// This file describes a release to a person. Nothing depends on its results, so it may guess at the meaning of schema items.

// releaseReport returns a leader's part of a survey, or nil if nothing is held or waits.
func (u *upgrades) releaseReport(status *wire.UpgradeStatus) *wire.ReleaseReport {
	if !u.isCaughtUpLeader() || !status.Finalized {
		return nil
	}
	programs, _ := u.memberPrograms()
	c := u.compare(u.r.applier.Rules(), programs)
	if !status.Held && len(c.newPrograms)+len(status.Blockers)+len(status.LevelBlockers) == 0 {
		return nil
	}
	r := &wire.ReleaseReport{Held: status.Held, New: c.newPrograms, Old: c.oldPrograms, Summary: c.summary}
	for _, b := range status.Blockers {
		// Any other reason can quote the application's data, as the error of a trial does.
		if !slices.Contains(c.blockers, b) && !slices.Contains(obstacleTexts[:], b.Reason) {
			b.Reason = ""
		}
		r.Blockers = append(r.Blockers, b)
	}
	for _, b := range status.LevelBlockers {
		r.NextLevel, r.LevelBlockers = status.Level+1, append(r.LevelBlockers, b.Server)
	}
	return r
}

// A programComparison tells how the members' programs differ from the active rules. A leader keeps it, because its cost grows
// with the schema, and every monitor asks each shard for it every few seconds. Its slices must not be modified.
type programComparison struct {
	active   wire.Rules
	programs []memberProgram

	blockers                 []wire.UpgradeBlocker
	newPrograms, oldPrograms []raft.ServerID
	summary                  []string
}

// compare keeps no comparison for a group without a schema. It is cheap there, and a server may have thousands of such groups.
func (u *upgrades) compare(active wire.Rules, programs []memberProgram) *programComparison {
	if len(active.Schema) == 0 {
		return new(programComparison).of(active, programs)
	}
	if u.leader.comparison == nil {
		u.leader.comparison = new(programComparison)
	}
	return u.leader.comparison.of(active, programs)
}

// of returns the comparison of the given rules and programs. It computes that only if they have changed.
func (c *programComparison) of(active wire.Rules, programs []memberProgram) *programComparison {
	if c.active.ExecutesLike(active) && slices.EqualFunc(c.programs, programs, comparesAlike) {
		return c
	}
	*c = programComparison{active: active, programs: programs, blockers: upgradeBlockers(active, programs)}
	c.summary = summarizeRelease(active, programs, waitingChanges(active, programs))
	for _, p := range programs {
		if isNewProgram(active, p) {
			c.newPrograms = append(c.newPrograms, p.id)
		} else {
			c.oldPrograms = append(c.oldPrograms, p.id)
		}
	}
	return c
}

// comparesAlike reports whether two programs agree in all that a programComparison reads.
func comparesAlike(a, b memberProgram) bool {
	if a.report == nil || b.report == nil {
		return a.id == b.id && a.report == b.report && a.missing == b.missing
	}
	hasSameVersions := a.report.VersionMin == b.report.VersionMin && a.report.VersionMax == b.report.VersionMax
	return a.id == b.id && hasSameVersions && slices.Equal(a.report.Schema, b.report.Schema)
}

func isNewProgram(active wire.Rules, p memberProgram) bool {
	if p.report == nil {
		return false
	}
	isChanged := !slices.Equal(p.report.Schema, active.Schema) && len(waitingChanges(active, []memberProgram{p})) > 0
	return isChanged || p.report.VersionMax > active.Version
}

// summarizeRelease returns UpgradeStatus.Summary.
func summarizeRelease(active wire.Rules, programs []memberProgram, changes []wire.UpgradeChange) (lines []string) {
	if version, _ := wantedRules(active, programs); version > active.Version {
		lines = append(lines, fmt.Sprintf("add: version %d", version))
	}
	return append(lines, summarizeChanges(changes)...)
}

// subject is a part of a program that schema items describe.
type subject struct {
	kind string // such as "field" or "command"
	path string // such as "Users[].Place"
}

// contains reports whether other is s, or a part of it. The result belongs to its command or query.
func (s subject) contains(other subject) bool {
	rest, isBelow := strings.CutPrefix(other.path, s.path)
	isResultOfCall := other.kind == "result" && s.kind != "field" && s.kind != "table"
	isFieldOfTable := other.kind == "field" && s.kind == "table"
	isRelated := s.kind == other.kind || isResultOfCall || isFieldOfTable
	endsAtAName := rest == "" || strings.ContainsAny(rest[:1], ".[|")
	return isRelated && isBelow && endsAtAName
}

// The forms of an item: those of a Python class's methods and errors, and those of a model or of any state.
var (
	classItem = regexp.MustCompile(`^(result )?(command|query|error) (\S+) (.+)$`)
	modelItem = regexp.MustCompile(`^(state|command|result|loose)([:.\[|]\S*)? (.+)$`)
)

// parseItem returns what an item is about. exists is true if the item states that the subject exists, and not a detail of it.
func parseItem(item string) (s subject, exists bool) {
	item, isName := strings.CutPrefix(item, wire.NameItemPrefix)
	var fact string
	if m := classItem.FindStringSubmatch(item); m != nil && (m[2] == "error" || strings.Contains(m[3], "/")) {
		s, fact = subject{cmp.Or(strings.TrimSpace(m[1]), m[2]), m[3]}, m[4]
	} else if m := modelItem.FindStringSubmatch(item); m != nil {
		s, fact = subject{m[1], m[2]}, m[3]
	} else {
		return subject{"item", item}, true
	}
	if owner, _, isPosition := strings.Cut(s.path, ".#"); isPosition {
		s.path, fact = owner, "position="
	} else if isName {
		s.path, fact = s.path[:max(0, strings.LastIndex(s.path, "."))], "name="
	}
	switch key, name, isDetail := strings.Cut(strings.Fields(fact + " .")[0], "="); {
	case key == "field", key == "attribute":
		s.path, exists = s.path+"."+name, true
	case key == "member":
		s.path, exists = s.path+"|"+name, true
	default:
		exists = !isDetail && key != "optional"
	}
	switch s.kind {
	case "state":
		s.kind, s.path = "field", strings.TrimPrefix(s.path, ".")
		if strings.HasPrefix(fact, "table[") {
			s.kind = "table"
		}
	case "loose":
		s.kind, s.path = "type", strings.TrimPrefix(s.path, "|")
	default:
		s.path = strings.TrimPrefix(s.path, ":")
	}
	return s, exists
}

// The verbs of a summary, in the order of its lines.
var summaryVerbs = []string{"add", "change", "remove"}

// summarizeChanges names each field, table, command and query once, however many items describe it.
func summarizeChanges(changes []wire.UpgradeChange) (lines []string) {
	verbs := make(map[subject]string)
	for _, c := range changes {
		verb := "add"
		if c.Removes {
			verb = "remove"
		}
		if wire.IsAtomicItem(c.Item) {
			lines = append(lines, verb+": atomic commands")
			continue
		}
		switch s, exists := parseItem(c.Item); {
		case !exists:
			verbs[s] = cmp.Or(verbs[s], "detail")
		case verbs[s] == "" || verbs[s] == "detail":
			verbs[s] = verb
		case verbs[s] != verb: // One type replaces another.
			verbs[s] = "change"
		}
	}
	names := outermostNames(verbs)
	for _, verb := range summaryVerbs {
		for _, kind := range summaryKinds {
			if found := names[[2]string{verb, kind.name}]; len(found) > 0 {
				lines = append(lines, verb+": the "+listNames(kind.name, kind.plural, found))
			}
		}
	}
	return lines
}

var summaryKinds = []struct{ name, plural string }{
	{"table", "tables"},
	{"field", "fields"},
	{"command", "commands"},
	{"query", "queries"},
	{"result", "results"},
	{"error", "errors"},
	{"type", "types"},
	{"item", "items"},
}

// outermostNames returns the names for each verb and kind. It leaves out the parts of a subject that is added or removed.
func outermostNames(verbs map[subject]string) map[[2]string][]string {
	// isCovered looks only at the prefixes of the path, because a schema can have 10,000 items.
	isCovered := func(s subject) bool {
		for end := range len(s.path) + 1 {
			for _, kind := range summaryKinds {
				outer := subject{kind.name, s.path[:end]}
				if verb := verbs[outer]; outer != s && (verb == "add" || verb == "remove") && outer.contains(s) {
					return true
				}
			}
		}
		return false
	}
	names := make(map[[2]string][]string)
	for s, verb := range verbs {
		if key := [2]string{strings.Replace(verb, "detail", "change", 1), s.kind}; !isCovered(s) {
			names[key] = append(names[key], s.name())
		}
	}
	return names
}

var methodVersion = regexp.MustCompile(`/(\d+)(.*)`)

// name returns the subject as a person would write it: "deposit (version 2)" for "deposit/2".
func (s subject) name() string {
	name := s.path
	if m := methodVersion.FindStringSubmatch(name); m != nil && s.kind != "item" {
		name = strings.TrimSuffix(name, m[0]) + m[2]
		if m[1] != "1" {
			name += " (version " + m[1] + ")"
		}
	}
	if name == "" || name[0] == '.' || name[0] == '[' {
		return "(unnamed)" + name
	}
	return strings.ReplaceAll(name, "|", ".")
}

// summaryNamesMax limits the names in one line of a summary.
const summaryNamesMax = 10

func listNames(singular, plural string, names []string) string {
	slices.Sort(names)
	if len(names) == 1 {
		return singular + " " + names[0]
	}
	last := names[len(names)-1]
	if len(names) > summaryNamesMax {
		names, last = names[:summaryNamesMax+1], fmt.Sprintf("%d more", len(names)-summaryNamesMax)
	}
	return plural + " " + strings.Join(names[:len(names)-1], ", ") + " and " + last
}
