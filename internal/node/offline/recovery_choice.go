package offline

import (
	"errors"
	"fmt"
	"slices"
	"strings"

	"github.com/oarlock/oarlock/internal/catalog"
	"github.com/oarlock/oarlock/persistentlog"
	"github.com/oarlock/oarlock/raft"
	"github.com/oarlock/oarlock/server"
)

// Choice says from which directory a recovery takes one group.
type Choice struct {
	Group  raft.GroupID
	Copies []*Stopped // the group's logs that have entries, or may have had some
	Source *Stopped   // the chosen copy, with the last entry of the backup; nil if the group has no usable copy
	Best   *Stopped   // Source, or else the copy that came closest to being chosen; may be nil
	Note   string     // why there is no source, or what the operator must know about it
	// Doubt says why the backup may lack acknowledged writes of the given directories, and names its last entry.
	Doubt string
	// Merged says what each directory contributes. It is empty unless damage was bridged.
	Merged []string

	log      *merged
	needsUse bool // the operator has yet to accept the Doubt
}

// Commit returns the highest commit index that any copy knows.
func (c Choice) Commit() (commit raft.Index) {
	for _, s := range c.Copies {
		commit = max(commit, s.Commit)
	}
	return commit
}

// membersWithoutCopy returns the members that the source lists, and of which the recovery has no complete copy.
func (c Choice) membersWithoutCopy() (absent []raft.ServerID) {
	if c.Source == nil {
		return nil
	}
	for _, m := range c.Source.Members {
		if s := ofServer(c.Copies, m.ID); s == nil || s.Lost {
			absent = append(absent, m.ID)
		}
	}
	slices.Sort(absent)
	return slices.Compact(absent)
}

// chooseSources sets Choices and Catalog.
func (r *Recovery) chooseSources() error {
	groups, sharded := []raft.GroupID{r.options.Group}, false
	if r.options.Group == 0 {
		groups = slices.Compact(append([]raft.GroupID{raft.DefaultGroup}, StoredGroups(r.Stores)...))
		sharded = slices.Contains(groups, catalog.Group) && slices.ContainsFunc(r.Stores, (*Stopped).hasCatalog)
	}
	r.useOverrides = r.options.Use != 0 && len(groups) == 1
	for _, group := range groups {
		if sharded && group >= catalog.Group {
			return r.chooseShards()
		}
		c, err := r.choose(group, nil)
		if err != nil {
			return fmt.Errorf("group %d: %w", group, err)
		}
		r.Choices = append(r.Choices, c)
	}
	return nil
}

// chooseShards adds the catalog and its shards. It takes the list of shards from the newest catalog, so that a shard
// without a copy is listed, and the remains of a deleted shard are not.
func (r *Recovery) chooseShards() error {
	own, err := r.choose(catalog.Group, nil)
	if err == nil && own.Source == nil {
		err = fmt.Errorf("there is no usable copy (%s), so the shards are unknown; nothing was written: pass more directories, "+
			"accept a server's copy with --use ID, or recover single groups with --group N", own.Note)
	}
	if err == nil {
		r.Catalog, err = own.log.readCatalog()
	}
	if err != nil {
		return fmt.Errorf("the catalog of shards: %w", err)
	}
	own.Note = joinNotes("the catalog", own.Note)
	r.Choices = append(r.Choices, own)
	for _, shard := range r.Catalog.Groups {
		// Skip only deleted and retired groups. A shard listed as being created may already have accepted writes, because
		// this copy of the catalog may be out of date.
		if !shard.IsCurrent() {
			continue
		}
		c := Choice{Group: shard.ID}
		if shard.Phase == catalog.Recovering {
			c.Note = fmt.Sprintf("its recovery had not ended; its earlier group is %d", shard.Seed.From)
		} else if c, err = r.choose(shard.ID, shard); err != nil {
			return fmt.Errorf("group %d: %w", shard.ID, err)
		}
		c.Note = joinNotes(shard.Name(), c.Note)
		r.Choices = append(r.Choices, c)
	}
	for _, group := range StoredGroups(r.Stores) {
		if group > max(r.Catalog.LastID, catalog.Group) {
			return fmt.Errorf("group %d is newer than the catalog of server %d, so its shard is unknown; nothing was written: "+
				"pass a directory with a newer catalog, or leave out those that have the group", group, own.Source.Server)
		}
	}
	return nil
}

// choose selects the newest log of a group, and completes it from the other copies. If that is impossible, the group has
// no source unless the operator has named a server. shard may be nil.
func (r *Recovery) choose(group raft.GroupID, shard *catalog.Record) (Choice, error) {
	copies, problems := r.loadCopies(group)
	c := Choice{Group: group, Copies: copies}
	if err := refuseSeveralHistories(copies); err != nil {
		return c, err
	}
	// Choose nothing automatically if a log could not be loaded, because that log may be the newest.
	if len(problems) == 0 && !r.useOverrides {
		problems = r.takeNewest(&c)
	}
	if c.log != nil && hasMovedAway(c.Best, shard) {
		c.log, problems = nil, []string{fmt.Sprintf("server %d has only an outdated or incomplete copy from a move", c.Best.Server)}
	}
	if named := ofServer(withEnd(copies), r.options.Use); named != nil && (c.log == nil || c.log.hole != "") {
		problems = append(problems, c.takeNamed(named)...)
	}
	// One server cannot have the newest copy of every group, so Use accepts the damaged ends of all servers.
	if newer := r.newerDamaged(&c); newer != nil && r.options.Use != 0 && !r.useOverrides && !hasMovedAway(newer, shard) {
		problems = append(problems, c.takeNamed(newer)...)
	}
	if c.log != nil {
		problems = append(problems, r.settle(&c)...)
	}
	switch s := c.Source; {
	case s != nil && !slices.ContainsFunc(s.Members, func(m raft.Member) bool { return m.ID == s.Server && m.Store == s.Store }):
		problems = append(problems, "this server is not a member of the group, so its copy may be old")
	case s != nil || len(problems) > 0:
	case r.useOverrides:
		problems = []string{fmt.Sprintf("server %d has none of its entries", r.options.Use)}
	default:
		problems = []string{"no directory has any of its entries"}
	}
	if c.Best == nil && len(copies) > 0 {
		problems[len(problems)-1] += copies[0].rescueAdvice()
	}
	if absent := c.membersWithoutCopy(); len(r.Unreadable) > 0 && len(absent) > 0 {
		problems = append(problems, fmt.Sprintf("the servers %v may have newer writes", absent))
	}
	c.Note = strings.Join(strings.Fields(strings.Join(slices.Compact(problems), "; ")), " ")
	return c, nil
}

// loadCopies returns the logs of a group that have entries, and describes those that cannot be loaded.
func (r *Recovery) loadCopies(group raft.GroupID) (copies []*Stopped, problems []string) {
	for _, store := range r.Stores {
		listed := slices.Contains(store.Groups, group)
		if !listed && store.refusal == nil {
			continue
		}
		switch s, err := store.copyOf(group); {
		case errors.Is(err, server.ErrNoGroup): // Skip a replica that was erased.
		case err != nil:
			problems = append(problems, fmt.Sprintf("server %d: %v", store.Server, err))
		case s.Last > 0, s.isForgotten(), listed && s.refusal != nil:
			copies = append(copies, s)
		}
	}
	return judgeForgottenCopies(copies), problems
}

// copyOf is like OfGroup, but tolerates damage, and finds the intact entries.
func (s *Stopped) copyOf(group raft.GroupID) (*Stopped, error) {
	view, err := s.OfGroup(group)
	if errors.Is(err, persistentlog.ErrDamaged) {
		view.refusal = err
		err = view.loadGroup()
	}
	if err != nil {
		return nil, err
	}
	view.extendToSnapshot()
	return view, view.findRuns()
}

// ofServer returns the first copy that belongs to a server, or nil.
func ofServer(copies []*Stopped, id raft.ServerID) *Stopped {
	for _, s := range copies {
		if s.Server == id {
			return s
		}
	}
	return nil
}

func joinNotes(first, second string) string { return strings.TrimSuffix(first+": "+second, ": ") }

// hasMovedAway reports whether s is an outdated copy of a shard: its store is not a member according to the record r,
// and its log ends before the position at which those members were recorded. r may be nil.
func hasMovedAway(s *Stopped, r *catalog.Record) bool {
	return r != nil && s.Last < r.At.Index && !slices.Contains(r.Members, catalog.Store{Server: s.Server, ID: s.Store})
}

// ReadCatalog returns the newest catalog of shards in the directories. open is as in RecoveryOptions.
func ReadCatalog(dirs []string, open Opener) (_ *catalog.State, err error) {
	r, err := OpenRecovery(dirs, RecoveryOptions{Group: catalog.Group, Open: open})
	if err != nil {
		return nil, err
	}
	defer func() { err = errors.Join(err, r.Close()) }()
	if c := r.Choices[0]; c.Source == nil {
		return nil, fmt.Errorf("there is no usable copy of the catalog: %s", c.Note)
	}
	return r.Choices[0].log.readCatalog()
}
