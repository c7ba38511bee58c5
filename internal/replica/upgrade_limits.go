package replica

import (
	"errors"
	"fmt"
	"math"
	"strconv"
	"strings"
	"time"

	"github.com/oarlock/oarlock/internal/text/units"
	"github.com/oarlock/oarlock/internal/wire"
	"github.com/oarlock/oarlock/raft"
)

// A limit rises to the lowest value that the settings of all full members state (design/upgrades.md#raised-limits).

// A groupLimit is one field of raft.GroupLimits.
type groupLimit struct {
	key    string // its name in the settings and in reports
	get    func(raft.GroupLimits) int64
	set    func(*raft.GroupLimits, int64)
	format func(int64) string
}

var groupLimits = []groupLimit{
	{
		"limits.result_bytes_max", func(l raft.GroupLimits) int64 { return int64(l.ResultBytesMax) },
		func(l *raft.GroupLimits, n int64) { l.ResultBytesMax = uint32(n) }, units.FormatSize,
	},
	{
		"limits.sessions_max", func(l raft.GroupLimits) int64 { return int64(l.SessionsMax) },
		func(l *raft.GroupLimits, n int64) { l.SessionsMax = uint32(n) }, formatCount,
	},
	{
		"limits.session_results_max", func(l raft.GroupLimits) int64 { return int64(l.SessionResultsMax) },
		func(l *raft.GroupLimits, n int64) { l.SessionResultsMax = uint32(n) }, formatCount,
	},
	{
		"limits.session_result_bytes", func(l raft.GroupLimits) int64 { return int64(l.SessionResultBytes) },
		func(l *raft.GroupLimits, n int64) { l.SessionResultBytes = uint32(n) }, units.FormatSize,
	},
	{
		"limits.session_expiry", func(l raft.GroupLimits) int64 { return l.SessionExpiryNanos },
		func(l *raft.GroupLimits, n int64) { l.SessionExpiryNanos = n }, func(n int64) string { return units.FormatDuration(time.Duration(n)) },
	},
}

func formatCount(n int64) string { return strconv.FormatInt(n, 10) }

// statedLimits returns programReport.Limits.
func statedLimits(settings raft.GroupLimits) (stated map[string]int64) {
	for _, l := range groupLimits {
		if value := l.get(settings); value > 0 {
			if stated == nil {
				stated = make(map[string]int64)
			}
			stated[l.key] = value
		}
	}
	return stated
}

// statedBy returns the value that a member states, or 0 if it states none or has no current report.
func (l groupLimit) statedBy(p memberProgram) int64 {
	if p.report == nil {
		return 0
	}
	return p.report.Limits[l.key]
}

// statedRange returns the lowest and the highest result of statedBy.
func (l groupLimit) statedRange(programs []memberProgram) (lowest, highest int64) {
	lowest = math.MaxInt64
	for _, p := range programs {
		lowest, highest = min(lowest, l.statedBy(p)), max(highest, l.statedBy(p))
	}
	return min(lowest, highest), highest
}

// nextRaised returns Rules.Raised for the leader's next upgrade entry.
func (u *upgrades) nextRaised(active wire.Rules, programs []memberProgram) raft.GroupLimits {
	raised, limits := active.Raised, u.r.applier.Limits()
	if limits == nil || active.Held || active.Level < wire.LevelRaisedLimits {
		return raised
	}
	for _, l := range groupLimits {
		// A leader that is being removed is not among the programs. Its own valid setting still bounds what a peer reports.
		lowest, _ := l.statedRange(programs)
		if lowest = min(lowest, u.own.Limits[l.key]); lowest > l.get(*limits) {
			l.set(&raised, lowest)
		}
	}
	return raised
}

// The names of a replica's notes about limits. Their texts name no group, so that a server shows equal ones of its shards once.
const (
	noteRaise = "raised limits "
	noteLower = "lower limits "
)

func (u *upgrades) setLimitsNote(name string, sentences []string) {
	var note error
	if len(sentences) > 0 {
		note = errors.New(strings.Join(sentences, "; "))
	}
	u.r.shared.Notes.SetForGroup(u.r.group.ID, name+formatCount(int64(u.r.group.ID)), note)
}

// noteLowerLimits tells the operator which of this server's settings have no effect.
func (u *upgrades) noteLowerLimits() {
	limits := u.r.applier.Limits()
	if limits == u.notedLimits {
		return
	}
	u.notedLimits = limits
	var sentences []string
	for _, l := range groupLimits {
		if stated, active := u.own.Limits[l.key], l.get(*limits); stated > 0 && stated < active {
			sentences = append(sentences, fmt.Sprintf("%s is %s in this server's settings, but a limit cannot be lowered: set it to the "+
				"cluster's %s", l.key, l.format(stated), l.format(active)))
		}
	}
	u.setLimitsNote(noteLower, sentences)
}

// noteWaitingLimits tells the operator why a higher value that some member states has no effect yet.
func (u *upgrades) noteWaitingLimits(programs []memberProgram) {
	limits := u.r.applier.Limits()
	if limits == nil {
		return
	}
	var sentences []string
	for _, l := range groupLimits {
		_, wanted := l.statedRange(programs)
		if wanted <= l.get(*limits) {
			continue
		}
		if reasons := u.obstaclesOfRaise(l, wanted, programs); len(reasons) > 0 {
			sentences = append(sentences, fmt.Sprintf("%s is still %s, and its rise to %s waits for %s",
				l.key, l.format(l.get(*limits)), l.format(wanted), strings.Join(reasons, ", and for ")))
		}
	}
	if len(sentences) > 0 || u.leader.notesRaise {
		u.setLimitsNote(noteRaise, sentences)
	}
	u.leader.notesRaise = len(sentences) > 0
}

func (u *upgrades) obstaclesOfRaise(l groupLimit, wanted int64, programs []memberProgram) (reasons []string) {
	var silent, lower []raft.ServerID
	for _, p := range programs {
		if p.report == nil {
			silent = append(silent, p.id)
		} else if l.statedBy(p) < wanted {
			lower = append(lower, p.id)
		}
	}
	if len(lower) > 0 {
		reasons = append(reasons, wire.NameServers(lower)+" to restart with that setting")
	}
	if len(silent) > 0 {
		reasons = append(reasons, wire.NameServers(silent)+" to respond")
	}
	if u.r.applier.Rules().Level < wire.LevelRaisedLimits {
		reasons = append(reasons, fmt.Sprintf("level %d (see `oarlock upgrade status`)", wire.LevelRaisedLimits))
	}
	if u.isHeld() {
		reasons = append(reasons, "the end of the hold (`oarlock upgrade release`)")
	}
	return reasons
}
