package catalog

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/oarlock/oarlock/internal/system/progress"
	"github.com/oarlock/oarlock/internal/wire"
	"github.com/oarlock/oarlock/raft"
)

// Request is a query: for the Map of one set, or else for a page of the State.
type Request struct {
	Map string `msgpack:"map,omitempty"`
	// From is the lowest group id of the page, or 0 for the first page. Only the first page includes the servers.
	From raft.GroupID `msgpack:"from,omitempty"`
}

// Answer is the result of a Request.
type Answer struct {
	Revision uint64       `msgpack:"revision"`
	Map      *Map         `msgpack:"map,omitempty"` // the requested set's map; nil if there is no such set
	State    *State       `msgpack:"state,omitempty"`
	Next     raft.GroupID `msgpack:"next,omitempty"` // Request.From for the next page, or 0 on the last page
}

// Map is what a client needs to route keys.
type Map struct {
	ID       raft.GroupID `msgpack:"id"`
	Kind     string       `msgpack:"kind"`
	Count    int          `msgpack:"count"`
	Replicas int          `msgpack:"replicas"`
	// Creating counts the shards that are not active yet. Shards is empty until all shards are active.
	Creating int     `msgpack:"creating"`
	Shards   []Route `msgpack:"shards"`
}

// Route says where one shard is.
type Route struct {
	_msgpack struct{} `msgpack:",as_array"` //nolint:unused // The encoder reads the tag.

	Group   raft.GroupID
	Servers []raft.ServerID // the members, with the preferred leader first
}

// pageGroups is the maximum number of records in a page. It keeps a page below the size limit for results, even though
// the page with a set's first shard also lists all group ids of that set.
const pageGroups = 1024

func (s *State) answer(r Request) Answer {
	a := Answer{Revision: s.Revision}
	if r.Map != "" {
		a.Map = s.Map(r.Map)
		return a
	}
	page := *s
	if r.From != 0 {
		page.Servers = nil
	}
	at, _ := s.findRecord(r.From)
	page.Sets, page.Groups = nil, nil
	for weight := 0; at < len(s.Groups) && weight < pageGroups; at++ {
		record := s.Groups[at]
		page.Groups = append(page.Groups, record)
		weight++
		if set := s.Set(record.Set); set != nil && set.Groups[0] == record.ID {
			page.Sets, weight = append(page.Sets, set), weight+len(set.Groups)/32
		}
	}
	a.State = &page
	if at < len(s.Groups) {
		a.Next = s.Groups[at].ID
	}
	return a
}

// Map returns the map of a set, or nil.
func (s *State) Map(name string) *Map {
	set := s.Set(name)
	if set == nil {
		return nil
	}
	m := &Map{ID: set.ID, Kind: set.Kind, Count: len(set.Groups), Replicas: set.Replicas}
	for _, id := range set.Groups {
		r, route := s.Record(id), Route{Group: id}
		// For a shard that is being recovered, list its old group without servers, so that the map still works for the other shards.
		if r.Phase == Recovering {
			m.Shards = append(m.Shards, Route{Group: r.Seed.From})
			continue
		}
		if r.Phase != Active {
			m.Creating++
		}
		for _, member := range r.Members {
			at := len(route.Servers)
			if member.Server == r.Leader {
				at = 0
			}
			route.Servers = slices.Insert(route.Servers, at, member.Server)
		}
		m.Shards = append(m.Shards, route)
	}
	if m.Creating > 0 {
		m.Shards = nil
	}
	return m
}

// Caller sends commands and queries to the catalog's group. A client for that group implements it.
type Caller interface {
	Propose(ctx context.Context, command []byte) ([]byte, error)
	Query(ctx context.Context, query []byte, consistency ...raft.Consistency) ([]byte, error)
}

// answerWithin is how long a Limited caller waits for one answer.
const answerWithin = 15 * time.Second

// Limited is a Caller for tools that must fail, instead of waiting, if the catalog has no leader.
type Limited struct{ Caller }

// Propose implements Caller.
func (l Limited) Propose(ctx context.Context, command []byte) ([]byte, error) {
	return callWithin(ctx, func(ctx context.Context) ([]byte, error) { return l.Caller.Propose(ctx, command) })
}

// Query implements Caller.
func (l Limited) Query(ctx context.Context, query []byte, consistency ...raft.Consistency) ([]byte, error) {
	return callWithin(ctx, func(ctx context.Context) ([]byte, error) { return l.Caller.Query(ctx, query, consistency...) })
}

func callWithin(ctx context.Context, call func(context.Context) ([]byte, error)) ([]byte, error) {
	limited, cancel := context.WithTimeout(ctx, answerWithin)
	defer cancel()
	result, err := call(limited)
	if err != nil && limited.Err() != nil && ctx.Err() == nil {
		err = fmt.Errorf("the catalog has not answered for %v; it needs a majority of the voters of group 1: %w", answerWithin, err)
	}
	return result, err
}

// Do executes a command.
func Do(ctx context.Context, to Caller, c Command) error {
	b, err := to.Propose(ctx, Encode(c))
	if err != nil {
		return err
	}
	var result Result
	if err := decode(b, &result, false); err != nil {
		return fmt.Errorf("%w: %w", wire.ErrUnknown, err)
	}
	return result.Err()
}

// Ask runs a query.
func Ask(ctx context.Context, to Caller, r Request, consistency ...raft.Consistency) (a Answer, err error) {
	b, err := to.Query(ctx, Encode(r), consistency...)
	if err == nil {
		err = decode(b, &a, false)
	}
	return a, err
}

// Load reads the whole state, page by page. The pages may come from different revisions, but Load retries until the sets
// and the group records are consistent.
func Load(ctx context.Context, to Caller, consistency ...raft.Consistency) (*State, error) {
	for ; ; ctx = progress.Mute(ctx) {
		state, err := loadPages(ctx, to, consistency)
		if err != nil || state.isWhole() {
			return state, err
		}
	}
}

func loadPages(ctx context.Context, to Caller, consistency []raft.Consistency) (state *State, _ error) {
	for from := raft.GroupID(0); state == nil || from != 0; {
		a, err := Ask(ctx, to, Request{From: from}, consistency...)
		switch {
		case err != nil:
			return nil, err
		case a.State == nil || a.Next != 0 && a.Next <= from:
			return nil, fmt.Errorf("%w: catalog: the answer is not the requested page", wire.ErrMalformed)
		case state == nil:
			state = a.State
		default:
			state.Sets, state.Groups = append(state.Sets, a.State.Sets...), append(state.Groups, a.State.Groups...)
		}
		progress.Note(ctx)
		from = a.Next
	}
	slices.SortFunc(state.Sets, func(a, b *Set) int { return strings.Compare(a.Name, b.Name) })
	return state, nil
}

// isWhole reports whether every current group is listed by its set, and every group that a set lists has a record.
func (s *State) isWhole() bool {
	shards := 0
	for _, set := range s.Sets {
		shards += len(set.Groups)
	}
	for _, r := range s.Groups {
		if !r.IsCurrent() {
			continue
		}
		if set := s.Set(r.Set); set == nil || r.Shard >= len(set.Groups) || set.Groups[r.Shard] != r.ID {
			return false
		}
		shards--
	}
	return shards == 0
}
