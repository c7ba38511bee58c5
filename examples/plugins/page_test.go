package plugins

import (
	"testing"

	"github.com/oarlock/oarlock/examples/internal/exampletest"
)

func TestPageShowsThisCode(t *testing.T) {
	exampletest.RequirePageShows(t, "../../docs/go/plugins.md", "journal.go", "sockets.go", "plugins_test.go")
}
