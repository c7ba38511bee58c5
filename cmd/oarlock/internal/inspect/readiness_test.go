package inspect

import (
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"pgregory.net/rapid"

	"github.com/oarlock/oarlock/config"
	"github.com/oarlock/oarlock/raft"
)

// pastCheck is one check of two groups. Its outcome has a letter for each: p if it passes, l if a server lags, and d if one is down.
type pastCheck struct {
	outcome      string
	began, ended time.Time
}

// provesReadiness reports whether all groups pass the last check, and each has passed one long enough before it, with no server
// down since then.
func provesReadiness(checks []pastCheck, gap time.Duration) bool {
	last, confirmed := checks[len(checks)-1], map[int]bool{}
	for _, c := range slices.Backward(checks) {
		if strings.Contains(c.outcome, "d") {
			break
		}
		for group, letter := range c.outcome {
			if letter == 'p' && last.began.Sub(c.ended) >= gap {
				confirmed[group] = true
			}
		}
	}
	return last.outcome == "pp" && len(confirmed) == 2
}

func TestWaitEndsAsSoonAsEachGroupHasPassedTwoChecks(t *testing.T) {
	const gap = time.Second
	conf := new(config.Config)
	conf.Timing.ElectionTimeoutMax = gap
	rapid.Check(t, func(t *rapid.T) {
		rapid.SyncTest(t, func(t *rapid.T) {
			r := Readiness{Cluster: Cluster{Config: conf}, Waiting: func(error) {}, passes: make(groupPasses)}
			var checks []pastCheck
			_, err := r.awaitTwoChecks(t.Context(), func() ([]ReadyMember, *notReadyError) {
				require.False(t, len(checks) > 0 && provesReadiness(checks, gap), "this check is needless")
				c := pastCheck{outcome: rapid.SampledFrom([]string{"pp", "pl", "lp", "ll", "pd"}).Draw(t, "outcome"), began: time.Now()}
				time.Sleep(rapid.SampledFrom([]time.Duration{0, 2 * gap}).Draw(t, "length")) // virtual
				c.ended = time.Now()
				checks = append(checks, c)
				for group, letter := range c.outcome {
					if letter == 'p' {
						r.passes.add(raft.GroupID(group), c.began)
					}
				}
				if c.outcome == "pp" {
					return nil, nil
				}
				return nil, &notReadyError{lagging: !strings.Contains(c.outcome, "d")}
			})
			require.NoError(t, err)
			require.True(t, provesReadiness(checks, gap))
		})
	})
}
