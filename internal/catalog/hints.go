package catalog

import (
	"fmt"
	"strings"

	"github.com/oarlock/oarlock/raft"
)

// Hint asks the planner to keep replicas away from a server (design/shards.md#hints). With a Kind, new replicas of that
// kind have failed there. Without one, the server's removal waits for its shards to leave.
//
// A server registers its hints after its kinds. No kind can have such a name, so hints affect no command of the catalog.
type Hint struct {
	Server raft.ServerID
	Kind   string
}

// Encode returns the hint as an element of Register.Kinds.
func (h Hint) Encode(cause string) string { return fmt.Sprintf("!%d:%s:%s", h.Server, h.Kind, cause) }

// Hinted reports whether a reachable server has registered a hint. It prefers the cause that the hint's own server gives.
func (s *State) Hinted(h Hint) (cause string, found bool) {
	prefix := h.Encode("")
	for i := range s.Servers {
		by := &s.Servers[i]
		for _, name := range by.Kinds {
			if text, ok := strings.CutPrefix(name, prefix); ok && !by.Down && (!found || by.Store.Server == h.Server) {
				cause, found = text, true
			}
		}
	}
	return cause, found
}
