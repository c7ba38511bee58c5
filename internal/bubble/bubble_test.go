package bubble

import (
	"os"
	"os/exec"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

func waitInVain() { <-make(chan struct{}) }

func keepTicking() {
	for {
		time.Sleep(time.Minute)
	}
}

// failureOf runs a test that must fail in another process, and returns its output.
func failureOf(t *testing.T, test func(*testing.T)) string {
	if os.Getenv("OARLOCK_FAILING_TEST") != "" {
		Test(t, test)
		t.SkipNow() // The process then succeeds, and its parent fails.
	}
	command := exec.CommandContext(t.Context(), os.Args[0], "-test.run=^"+t.Name()+"$", "-test.timeout=2m")
	command.Env = append(os.Environ(), "OARLOCK_FAILING_TEST=1")
	out, err := command.CombinedOutput()
	require.Error(t, err, "%s", out)
	return string(out)
}

func requireDeadline(t *testing.T, out string) {
	t.Helper()
	require.Regexp(t, `(?s)panic: `+t.Name()+` has not ended after 3h0m0s .*It waits here:.*bubble\.waitInVain`, out)
}

func TestHangBesideATimerFailsAndShowsEveryGoroutine(t *testing.T) {
	out := failureOf(t, func(*testing.T) {
		go keepTicking()
		waitInVain()
	})
	requireDeadline(t, out)
	require.Regexp(t, `(?s)bubble\.keepTicking.*panic: `, out)
}

func TestHangInACleanupFails(t *testing.T) {
	requireDeadline(t, failureOf(t, func(t *testing.T) {
		go keepTicking()
		t.Cleanup(waitInVain)
	}))
}

func TestDeadlockFails(t *testing.T) {
	requireDeadline(t, failureOf(t, func(*testing.T) { waitInVain() }))
}

func TestLeakedGoroutineFailsEvenIfItWouldEndBeforeTheDeadline(t *testing.T) {
	out := failureOf(t, func(*testing.T) { go time.Sleep(time.Second) })
	require.Contains(t, out, "blocked goroutines remain")
}

func TestAllTimeBeforeTheLimitCanBeUsed(t *testing.T) {
	Test(t, func(*testing.T) { time.Sleep(defaultLimit - 1) })
	TestWithin(t, 2*defaultLimit, func(*testing.T) { time.Sleep(2*defaultLimit - 1) })
}
