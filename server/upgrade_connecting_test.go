package server_test

import (
	"fmt"
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock/raft"
	"github.com/oarlock/oarlock/server"
	"github.com/oarlock/oarlock/transport"
)

// connectingTransport acts like a TCP transport whose connections are not up yet: it drops notices and omits KindMax.
type connectingTransport struct {
	transport.Transport
	until time.Time
}

func (c connectingTransport) Send(messages []raft.Message) {
	if time.Now().Before(c.until) {
		messages = slices.DeleteFunc(slices.Clone(messages), func(m raft.Message) bool { return m.Type == raft.MessageNotice })
		for i := range messages {
			messages[i].KindMax = 0
		}
	}
	c.Transport.Send(messages)
}

func TestMemberIsNotTakenForAReleaseBecauseOfItsFirstResponses(t *testing.T) {
	for _, connecting := range []time.Duration{150 * time.Millisecond, 5 * time.Second} {
		t.Run(fmt.Sprint(connecting), func(t *testing.T) {
			inBubble(t, func(t *testing.T) {
				installed := releases{0: releaseTwo, 3: releaseOne}
				c := newCluster(t, 3, withReleases(installed, false)).start()
				c.propose("first")
				c.members[2].stop()
				c.propose("second")
				c.options = func(o *server.Options) { o.Transport = connectingTransport{o.Transport, time.Now().Add(connecting)} }
				installed[3] = releaseTwo
				c.members[2].start()
				time.Sleep(connecting)
				require.EqualValues(t, 2, c.mustUpgrade(server.UpgradeShow).Version)
			})
		})
	}
}
