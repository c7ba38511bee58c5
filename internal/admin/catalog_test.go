package admin

import (
	"context"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock/internal/bubble"
	"github.com/oarlock/oarlock/internal/catalog"
	"github.com/oarlock/oarlock/internal/remote"
	"github.com/oarlock/oarlock/raft"
)

// changingCatalog is a cluster with the zero id. Each query gets the next state of its catalog, and the last state stays.
type changingCatalog struct {
	Cluster
	states []*catalog.State
}

func (c *changingCatalog) Shared(raft.GroupID) Cluster { return c }

func (*changingCatalog) Servers() remote.Group {
	return remote.Group{Addresses: func() []string { return nil }}
}

func (c *changingCatalog) Query(context.Context, []byte, ...raft.Consistency) ([]byte, error) {
	state := c.states[0]
	if len(c.states) > 1 {
		c.states = c.states[1:]
	}
	return catalog.Encode(catalog.Answer{State: state}), nil
}

func TestNewServersGetTimeToReportTheirKindsButNotForEver(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		lost := &catalog.State{Revision: 1, Cluster: raft.ClusterID{7}, Servers: []catalog.Server{{Registered: true}}}
		silent := &catalog.State{Revision: 2, Servers: []catalog.Server{{}}}
		ready := &catalog.State{Revision: 3, Servers: []catalog.Server{{Registered: true}, {Down: true}}}
		for want, states := range map[*catalog.State][]*catalog.State{ready: {lost, silent, ready, silent}, silent: {lost, silent}} {
			got, err := (&Admin{&changingCatalog{states: states}}).registeredCatalog(t.Context())
			require.NoError(t, err)
			require.Equal(t, want.Revision, got.Revision)
		}
	})
}
