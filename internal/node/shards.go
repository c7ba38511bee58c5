package node

import (
	"cmp"
	"log/slog"
	"path/filepath"

	"github.com/oarlock/oarlock/client"
	"github.com/oarlock/oarlock/internal/node/datadir"
	"github.com/oarlock/oarlock/internal/node/shardhost"
	"github.com/oarlock/oarlock/raft"
	"github.com/oarlock/oarlock/server"
)

// startShards makes the server follow the catalog. Every member needs that, even if its program has registered no kinds of shard.
func (s *Server) startShards(options server.Options, o Options, logger *slog.Logger) {
	host := shardhost.Options{
		Server: s.Server, Kinds: s.tables.attaching(o.Kinds), Zone: options.Profile.Tags[shardhost.ZoneTag], Group: options.Group,
		ReplaceAfter: options.ReplaceAfter, FollowVoters: options.ShardsFollowVoters, Logger: s.spec.componentLogger(logger, "server"),
		Connect: func() (*client.Client, error) { return s.newOwnClient(0) },
	}
	if dir := s.spec.Self.Dir; s.spec.Log.Kind != LogMemory {
		host.Dir = s.spec.shardsDir(s.StatusFrom(0, 0).Identity.Store)
		host.Forget = dir.ForgetGroup
	}
	s.shards = shardhost.Start(host)
}

// shardsDir includes the store's id, so that a replacement store does not reuse the old store's state machine files.
func (s *Spec) shardsDir(store raft.StoreID) string {
	return filepath.Join(s.Self.Dir.Path(datadir.ShardsName), store.String())
}

func (s *Server) closeShards() error {
	return s.shards.Close(cmp.Or(s.spec.Server.CloseTimeout, defaultCloseTimeout))
}
