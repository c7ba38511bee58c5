package monitor_test

import (
	"encoding/json"
	"fmt"
	"net/http"
	"net/http/httptest"
	"os"
	"reflect"
	"runtime/pprof"
	"strings"
	"testing"
	"time"

	"github.com/google/pprof/profile"
	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock/internal/costs"
	"github.com/oarlock/oarlock/monitor"
	"github.com/oarlock/oarlock/raft"
	"github.com/oarlock/oarlock/server"
	"github.com/oarlock/oarlock/statemachine/kv"
)

func TestImportRegistersNoProfilesOnTheDefaultMux(t *testing.T) {
	for _, path := range []string{"/", "/metrics", "/debug/pprof/", "/debug/pprof/cmdline", "/debug/pprof/heap"} {
		_, pattern := http.DefaultServeMux.Handler(httptest.NewRequest("GET", path, nil))
		require.Empty(t, pattern, path)
	}
}

func TestCostsGrowWithEveryCommand(t *testing.T) {
	withCluster(t, func(t *testing.T, leader *server.Server, _ []*server.Server) {
		h := monitor.Handler(leader, monitor.Options{Profiles: true})
		read := func() (counts costs.Counts) {
			_, body := sendRequest(h, "GET", "/debug/pprof/costs")
			require.NoError(t, json.Unmarshal([]byte(body), &counts), body)
			return counts
		}
		const commands = 20
		before := read()
		for range commands {
			_, err := leader.Propose(t.Context(), raft.DefaultGroup, kv.Put([]byte("key"), nil))
			require.NoError(t, err)
		}
		after := read()
		require.GreaterOrEqual(t, after.Turns, before.Turns+commands)
		require.GreaterOrEqual(t, after.Messages, before.Messages+commands)
		require.Greater(t, after.HandOffs, before.HandOffs)

		code, _ := sendRequest(monitor.Handler(leader, monitor.Options{}), "GET", "/debug/pprof/costs")
		require.Equal(t, http.StatusForbidden, code)
	})
}

func TestProfileRoutesServeWhatPprofExpects(t *testing.T) {
	var h http.Handler
	withCluster(t, func(_ *testing.T, leader *server.Server, _ []*server.Server) {
		h = monitor.Handler(leader, monitor.Options{Profiles: true})
	})
	for path, sampleType := range map[string]string{"heap?gc=1": "inuse_space", "goroutine": "goroutine", "profile?seconds=0.05": "cpu"} {
		code, body := sendRequest(h, "GET", "/debug/pprof/"+path)
		require.Equal(t, 200, code, path)
		p, err := profile.Parse(strings.NewReader(body))
		require.NoError(t, err, path)
		_, err = p.SampleIndexByName(sampleType)
		require.NoError(t, err, path)
	}
	for path, want := range map[string]struct {
		code int
		text string
	}{
		"":                       {200, `href="./heap?debug=1"`},
		"cmdline":                {200, os.Args[0]},
		"goroutine?debug=2":      {200, "TestProfileRoutesServeWhatPprofExpects"},
		"trace?seconds=0.01":     {200, " trace\x00"},
		"missing":                {404, `no profile "missing"`},
		"heap?seconds=-1":        {400, "positive"},
		"heap?seconds=1&debug=1": {400, "cannot be combined"},
		fmt.Sprintf("symbol?%#x", reflect.ValueOf(monitor.Address).Pointer()): {200, "monitor.Address"},
	} {
		code, body := sendRequest(h, "GET", "/debug/pprof/"+path)
		require.Equal(t, want.code, code, path)
		require.Contains(t, body, want.text, path)
	}
}

// countedProfile is global because runtime/pprof accepts each name only once in a process.
var countedProfile = pprof.NewProfile("counted")

func TestProfileWithSecondsCountsOnlyTheChange(t *testing.T) {
	withCluster(t, func(t *testing.T, leader *server.Server, _ []*server.Server) {
		add := func(n int) {
			for range n {
				countedProfile.Add(new(int), 0)
			}
		}
		add(5)
		time.AfterFunc(time.Second, func() { add(3) })
		code, body := sendRequest(monitor.Handler(leader, monitor.Options{Profiles: true}), "GET", "/debug/pprof/counted?seconds=2")
		require.Equal(t, 200, code, body)
		p, err := profile.Parse(strings.NewReader(body))
		require.NoError(t, err)
		var total int64
		for _, s := range p.Sample {
			total += s.Value[0]
		}
		require.EqualValues(t, 3, total)
	})
}
