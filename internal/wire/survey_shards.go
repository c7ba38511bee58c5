package wire

import "github.com/oarlock/oarlock/raft"

// ShardPage has the reports of some of a server's replicas of shards and of the catalog.
type ShardPage struct {
	Classes []ShardClass `msgpack:"classes,omitempty"`
	Next    raft.GroupID `msgpack:"next,omitempty"` // where the next page begins; 0 on the last one
}

// ShardClass is a report that holds for several replicas.
type ShardClass struct {
	Groups     []uint64          `msgpack:"groups"` // each id minus CatalogGroup
	Report     ReplicaReport     `msgpack:"report"`
	Membership *ClientMembership `msgpack:"membership,omitempty"` // only from a leader
}

// ShardClassOf returns a class without groups. It drops the counters, which differ between healthy replicas, and
// changes r.Followers.
func ShardClassOf(r ReplicaReport) ShardClass {
	r.Term, r.Build = 0, 0
	for i := range r.Followers {
		r.Followers[i].Behind = 0
	}
	class := ShardClass{Report: r}
	if raft.ServerID(r.Leader) == r.Server {
		class.Membership = new(ClientMembershipOf(raft.MembershipAt{Membership: r.Membership.Membership}))
	}
	return class
}

// ShardSurvey is what servers have reported about their replicas of shards and of the catalog. It is not encoded.
type ShardSurvey struct {
	Answered map[raft.ServerID]raft.StoreID // the servers that have reported all their replicas
	Reports  []ReplicaReport                // without the replicas that are not members yet, or not any more
}

// Add adds all pages of one server.
func (s *ShardSurvey) Add(server raft.ServerID, store raft.StoreID, pages []*ShardPage) (err error) {
	s.Answered[server] = store
	for _, page := range pages {
		for _, class := range page.Classes {
			r := class.Report
			r.Server, r.Store, r.Membership = server, store, raft.MembershipAt{}
			if class.Membership != nil {
				if r.Membership, err = class.Membership.MembershipAt(); err != nil {
					return err
				}
			}
			for _, offset := range class.Groups {
				r.Group = CatalogGroup + raft.GroupID(offset)
				s.Reports = append(s.Reports, r)
			}
		}
	}
	return nil
}
