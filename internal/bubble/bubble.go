// Package bubble runs a test in virtual time, with a deadline.
//
// Package synctest reports a deadlock only if no timer is left. A server always has one, so a test that waits in vain would
// run until the timeout of `go test`.
package bubble

import (
	"fmt"
	"os"
	"runtime"
	"strings"
	"testing"
	"testing/synctest"
	"time"
)

// defaultLimit leaves room for the tests that wait an hour, for example until a session expires.
const defaultLimit = 3 * time.Hour

// Test is TestWithin with a limit of three hours.
func Test(t *testing.T, test func(*testing.T)) { TestWithin(t, defaultLimit, test) }

// TestWithin is [synctest.Test] with a limit on the virtual time of the test and its cleanups. At the limit, it prints where
// every goroutine waits, and panics, because nothing else can end a goroutine that waits. A deadlock reaches the limit at once.
//
// The virtual clock stands still while a goroutine runs, or waits for a mutex or real I/O. The limit does not end such a hang.
func TestWithin(t *testing.T, limit time.Duration, test func(*testing.T)) {
	synctest.Test(t, func(t *testing.T) {
		goroutine := currentGoroutine()
		deadline := time.AfterFunc(limit, func() {
			// The test's own stack comes last, because the scripts show only the end of a long output.
			own, others := stacks(goroutine)
			fmt.Fprintln(os.Stderr, others)
			panic(fmt.Sprintf("%s has not ended after %v of virtual time (bubble.TestWithin sets the limit). It waits here:\n\n%s",
				t.Name(), limit, own))
		})
		t.Cleanup(func() { deadline.Stop() })
		test(t)
	})
}

// currentGoroutine returns the words with which the caller's stack begins, such as "goroutine 7 ".
func currentGoroutine() string {
	buffer := make([]byte, 64)
	words := strings.Fields(string(buffer[:runtime.Stack(buffer, false)]))
	return "goroutine " + words[1] + " "
}

// stacks returns the stack of one goroutine, and those of all others.
func stacks(goroutine string) (own, others string) {
	buffer := make([]byte, 64<<20)
	var rest strings.Builder
	for stack := range strings.SplitAfterSeq(string(buffer[:runtime.Stack(buffer, true)]), "\n\n") {
		if strings.HasPrefix(stack, goroutine) {
			own = strings.TrimSpace(stack)
		} else {
			rest.WriteString(stack)
		}
	}
	return own, rest.String()
}
