package server

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"time"

	"github.com/oarlock/oarlock/internal/spares"
	"github.com/oarlock/oarlock/internal/system/clock"
	"github.com/oarlock/oarlock/internal/wire"
	"github.com/oarlock/oarlock/raft"
)

// A server gives the vote of a dead voter to a spare, in each group that it leads (design/members.md#spares). The catalog
// then follows the default group, and package placement moves the shards.

const (
	// The server checks its groups sparesChecks times within Options.ReplaceAfter, if these intervals allow that.
	sparesChecks                         = 16
	sparesIntervalMin, sparesIntervalMax = 50 * time.Millisecond, time.Second

	sparesNote = "spares"
)

var errSpareUnused = errors.New("this server is a spare, but timing.replace_after is not set, so it replaces no server; set that on all servers")

// voterWatch watches the voters of one group, for as long as this server leads it and its members stay the same. So a
// change that was cancelled or aborted is repeated only after the full time.
type voterWatch struct {
	clock      spares.Clock
	membership raft.Index
	asked      bool // a change was requested
}

func (s *Server) startSpares() {
	if s.options.ReplaceAfter > 0 {
		go s.watchVoters()
	} else if s.options.Profile.Mark == MarkSpare {
		s.shared.Notes.Set(sparesNote, errSpareUnused)
	}
}

// watchVoters replaces dead voters until the server stops. It is not a part of the replica, which would have to wake every
// quiet group.
func (s *Server) watchVoters() {
	interval := min(max(s.options.ReplaceAfter/sparesChecks, sparesIntervalMin), sparesIntervalMax)
	var watches map[raft.GroupID]voterWatch
	for range clock.Ticks(s.Done(), interval) {
		watches = s.checkVoters(watches)
	}
}

// checkVoters checks each group that this server leads, and returns their watches.
func (s *Server) checkVoters(previous map[raft.GroupID]voterWatch) map[raft.GroupID]voterWatch {
	watches := make(map[raft.GroupID]voterWatch)
	var note error
	for _, g := range s.sortedGroups() {
		if s.shared.CatalogOwns(g.id) {
			break
		}
		st := g.status()
		if st.Role != raft.RoleLeader {
			continue
		}
		if st.Spares > 0 && st.SparesReady == 0 {
			note = noSpareNote(s.shared.SparesOf(&st.Status))
		}
		w := previous[g.id]
		if w.membership != st.MembershipIndex {
			w = voterWatch{membership: st.MembershipIndex}
		}
		s.replaceDeadVoter(&w, &st.Status)
		watches[g.id] = w
	}
	s.shared.Notes.Set(sparesNote, note)
	return watches
}

// replaceDeadVoter requests the change that replaces a dead voter, if one is due. It takes the path of an operator's request.
func (s *Server) replaceDeadVoter(w *voterWatch, leader *raft.Status) {
	state := s.shared.CatalogCopy()
	awaitsCatalog := state == nil && s.shared.CatalogOwns(wire.CatalogGroup) // Only the catalog shows a pause.
	if leader.Membership.Changing() || awaitsCatalog {
		return
	}
	dead := w.clock.Dead(s.clock.Now(), s.options.ReplaceAfter, leader, state)
	if dead == 0 {
		return
	}
	spare := s.shared.SparesOf(leader).Successor(dead)
	if spare == 0 {
		return
	}
	logger := cmp.Or(s.withServerID(s.options.Logger), slog.New(slog.DiscardHandler))
	outcome := spareOutcome{logger.With("group", uint64(leader.Group), "dead", uint64(dead), "spare", uint64(spare)), w.asked}
	w.asked = true
	s.SubmitChange(leader.Group, raft.MembershipChange{
		From: cmp.Or(leader.MembershipIndex, raft.FromBootstrap),
		Changes: []raft.Change{
			{Kind: raft.ChangePromote, Member: raft.Member{ID: spare}},
			{Kind: raft.ChangeDemote, Member: raft.Member{ID: dead}},
		},
	}, outcome)
}

// spareOutcome logs the outcome of a replacement.
type spareOutcome struct {
	logger   *slog.Logger
	repeated bool // an earlier request was refused, and that was logged
}

// Complete implements Completion.
func (o spareOutcome) Complete(_ []byte, err error) {
	if err == nil {
		o.logger.Warn("a spare has taken the vote of a dead server")
		return
	}
	level := slog.LevelWarn
	if o.repeated && !errors.Is(err, ErrChangeAborted) {
		level = slog.LevelDebug
	}
	o.logger.Log(context.Background(), level, "a spare has not taken the vote of a dead server yet", "error", err)
}

// noSpareNote explains why none of the marked members can take a vote.
func noSpareNote(g spares.Group) error {
	for _, m := range g.Leader.Membership.Learners {
		if g.Profiles[m.ID].Mark == MarkSpare {
			return fmt.Errorf("no spare is ready: server %d is unreachable, behind, draining or short of disk space; check it, or add another spare", m.ID)
		}
	}
	return fmt.Errorf("no spare is left: the marked servers %v are voters; add another spare, or return the vote to the replaced server "+
		"with `oarlock member promote CONFIG ID demote SPARE`", g.Marked())
}
