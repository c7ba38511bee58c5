package guide

import (
	"os"
	"path/filepath"
	"strings"
	"testing"
	"testing/synctest"

	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock"
	"github.com/oarlock/oarlock/examples/internal/exampletest"
	"github.com/oarlock/oarlock/server/servertest"
)

func TestPageShowsThePayment(t *testing.T) {
	page, err := os.ReadFile("../../docs/build/reads.md")
	require.NoError(t, err)
	_, section, _ := strings.Cut(string(page), "## Repeat a command safely\n")
	file := filepath.Join(t.TempDir(), "reads.md")
	require.NoError(t, os.WriteFile(file, []byte(section), 0o600))
	exampletest.RequirePageShows(t, file, "payment.go")
}

func TestRepeatedPaymentIsChargedOnce(t *testing.T) {
	accounts := oarlock.NewModel(&account{Cents: 100}, pay)
	synctest.Test(t, func(t *testing.T) {
		cluster := servertest.Start(t, servertest.Options{
			Machine: func(oarlock.ServerID) oarlock.StateMachine { return accounts.New() },
		})
		for _, want := range []receipt{{payment{"a", 40}, true}, {payment{"b", 60}, true}, {payment{"c", 1}, false}} {
			for range 2 {
				got, err := accounts.Propose(t.Context(), cluster, want.Payment)
				require.NoError(t, err)
				require.Equal(t, want, got)
			}
		}
		_, err := accounts.Propose(t.Context(), cluster, payment{"c", 0})
		require.ErrorContains(t, err, "another payment")
	})
}
