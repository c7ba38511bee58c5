package node

import (
	"errors"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock/client"
	"github.com/oarlock/oarlock/internal/remote"
	"github.com/oarlock/oarlock/internal/wire"
	"github.com/oarlock/oarlock/raft"
)

func TestDamagedServerWithALowerIDRepairsFirstInEitherRelease(t *testing.T) {
	for name, c := range map[string]struct {
		problem error
		isFirst bool
	}{
		"with a kind":     {wire.KindStoreDamaged.Mark(errors.New("any words")), true},
		"0.11.0":          {errors.New("the store is damaged; the server replaces it at its next start: a wrong checksum"), true},
		"another problem": {errors.New("the certificate expires soon"), false},
	} {
		membership := wire.ClientMembershipOf(raft.MembershipAt{})
		sent := wire.ClientStatus{Server: 2, Groups: []wire.ClientGroup{{Group: 1, Born: true, Membership: membership}}}
		sent.Troubles = []string{sent.Kinds.Add(c.problem)}
		encoded, err := wire.EncodeClientValue(sent)
		require.NoError(t, err)
		other, err := remote.ParseStatus(encoded)
		require.NoError(t, err)
		require.Len(t, findStandIns([]client.Status{other}, 1), 1, name)
		require.Equal(t, c.isFirst, len(findStandIns([]client.Status{other}, 3)) == 0, name)
	}
}
