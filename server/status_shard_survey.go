package server

import (
	"cmp"
	"context"
	"errors"
	"math/rand/v2"
	"slices"

	"github.com/oarlock/oarlock/internal/replica"
	"github.com/oarlock/oarlock/internal/wire"
	"github.com/oarlock/oarlock/raft"
)

// A request for each replica of each shard would be too costly. So a server reports all its replicas in pages, and sends
// equal reports only once (design/shards.md#health).

// A page ends at about shardPageBytes, of which each id takes shardIDBytes. It shares a connection with heartbeats, which must
// survive a network that drops large packets. That also limits the work of the goroutine that receives the request.
const (
	shardPageBytes = 1000
	shardIDBytes   = 4
)

// SurveyShards asks every member of the default group about its shards. It wakes none, and fails only if ctx ends or a
// report is malformed.
func (p placement) SurveyShards(ctx context.Context) (wire.ShardSurvey, error) {
	s, self, v := p.s, p.s.shared.Identity(), p.s.newSurvey()
	pages := make(map[storeKey][]*wire.ShardPage)
	next := map[storeKey]raft.GroupID{{self.Server, self.Store}: wire.CatalogGroup}
	if g := s.group(raft.DefaultGroup); g != nil && !errors.Is(g.stopCause(), ErrClosed) {
		for _, m := range g.status().Membership.Members() {
			next[storeKey{m.ID, m.Store}] = wire.CatalogGroup
		}
	}
	found := wire.ShardSurvey{Answered: make(map[raft.ServerID]raft.StoreID)}
	for len(next) > 0 {
		if err := v.askPages(ctx, next); err != nil {
			return found, err
		}
		clear(next)
		for _, r := range v.reports {
			from := storeKey{r.Server, r.Store}
			if r.Shards == nil { // The server has 0.11.0.
				continue
			}
			pages[from] = append(pages[from], r.Shards)
			if r.Shards.Next != 0 {
				next[from] = r.Shards.Next
			} else if err := found.Add(r.Server, r.Store, pages[from]); err != nil {
				return found, err
			}
		}
	}
	return found, nil
}

// askPages replaces v.reports with one page of each server that answers. from has the first group of each page.
func (v *survey) askPages(ctx context.Context, from map[storeKey]raft.GroupID) error {
	id, self := rand.Uint64(), v.s.shared.Identity()
	var requests []raft.Message
	v.reports = nil
	for to, first := range from {
		if to == (storeKey{self.Server, self.Store}) {
			page, err := v.s.shardPage(first)
			if err != nil {
				return err
			}
			v.reports = append(v.reports, wire.ReplicaReport{Server: to.id, Store: to.store, Shards: page})
		} else if to.id != self.Server && !v.skipped[to] {
			request := wire.SurveyRequest{Survey: id, ShardsFrom: first}
			requests = v.s.appendNotice(requests, raft.DefaultGroup, raft.Member{ID: to.id, Store: to.store}, replica.TopicSurvey, &request)
		}
	}
	slices.SortFunc(requests, func(a, b raft.Message) int { return cmp.Compare(a.To, b.To) }) // Tests repeat a run by its seed.
	return v.exchange(ctx, id, requests)
}

// shardPage returns the reports of this server's replicas, beginning with the given group.
func (s *Server) shardPage(first raft.GroupID) (*wire.ShardPage, error) {
	page, positions, size := new(wire.ShardPage), make(map[string]int), 0
	for _, g := range s.groupsFrom(max(first, wire.CatalogGroup)) {
		if g.leaving.Load() {
			continue
		}
		report := g.reportWithoutLinks()
		if report.NotOpen {
			continue
		}
		class := wire.ShardClassOf(report)
		key, err := wire.EncodeClientValue(&class)
		if err != nil {
			return nil, err
		}
		at, known := positions[string(key)]
		size += shardIDBytes
		if !known {
			size += len(key)
		}
		if size > shardPageBytes && len(page.Classes) > 0 {
			page.Next = g.id
			break
		}
		if !known {
			at, page.Classes = len(page.Classes), append(page.Classes, class)
			positions[string(key)] = at
		}
		page.Classes[at].Groups = append(page.Classes[at].Groups, uint64(g.id-wire.CatalogGroup))
	}
	return page, nil
}
