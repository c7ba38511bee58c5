package monitor_test

import (
	"maps"
	"net/http"
	"net/http/httptest"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock/client"
	"github.com/oarlock/oarlock/internal/bubble"
	"github.com/oarlock/oarlock/internal/internals"
	"github.com/oarlock/oarlock/internal/slowtest"
	"github.com/oarlock/oarlock/monitor"
	"github.com/oarlock/oarlock/server"
)

// recording has a server's answers at one moment of virtual time, by route. A browser can use only real time.
type recording map[string]*httptest.ResponseRecorder

func record(t *testing.T, h http.Handler) recording {
	r := make(recording)
	for _, path := range strings.Fields("/ /page.js /dom.js /plot.js /shards.js /application.js /page.css /verdict /status /events /samples /shards /application") {
		r[path] = httptest.NewRecorder()
		h.ServeHTTP(r[path], httptest.NewRequest("GET", path+"?group=1&brief", nil))
		require.NotContains(t, r[path].Body.String(), userData, path)
	}
	return r
}

// maliciousAddress is a member address that attempts cross-site scripting.
const maliciousAddress = "<script>document.title='owned'</script><img src=x onerror=document.title='owned'>:1"

// player serves a recording.
type player struct {
	mu        sync.Mutex
	recording recording
	failing   string // the prefix of the routes that fail
	played    map[*httptest.ResponseRecorder]bool
}

func (p *player) play(r recording, failing string) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.recording, p.failing = r, failing
}

func (p *player) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	p.mu.Lock()
	defer p.mu.Unlock()
	switch recorded := p.recording[r.URL.Path]; {
	case recorded == nil, p.failing != "" && strings.HasPrefix(r.URL.Path, p.failing):
		http.Error(w, "broken", http.StatusInternalServerError)
	case r.FormValue("after") != "" && p.played[recorded]:
		_, _ = w.Write([]byte("[]"))
	default:
		p.played[recorded] = true
		maps.Copy(w.Header(), recorded.Header())
		// The in-memory network rejects such an address, so the test inserts it into the response.
		_, _ = w.Write([]byte(strings.ReplaceAll(recorded.Body.String(), `"memnet:2"`, `"`+maliciousAddress+`"`)))
	}
}

// recordShop records server 3 before a release, and after it has got the new program and server 2 has crashed.
func recordShop(t *testing.T) (healthy, held recording) {
	bubble.Test(t, func(t *testing.T) {
		s := startShop(t)
		internals.Of(s.Server(1)).SetPage("192.0.2.1:7190")
		for _, count := range []int{1240, 1, 1, 1, 1, 1, 1, 1, 1, 1, 0} {
			s.order(count)
			time.Sleep(3 * time.Second)
		}
		healthy = record(t, s.pages[3])
		s.upgrade(client.UpgradeHold)
		s.isNew[3] = true
		s.restart(3)
		require.NoError(t, s.Crash(2))
		time.Sleep(2 * calmTime)
		held = record(t, s.pages[3])
	})
	return healthy, held
}

func recordDeadMajority(t *testing.T) (r recording) {
	bubble.Test(t, func(t *testing.T) {
		c := startShardCluster(t, 3, 1)
		c.create("users", 8)
		require.NoError(t, c.Settle(c.ctx))
		h := monitor.Handler(c.Server(1), monitor.Options{})
		time.Sleep(calmTime)
		require.NoError(t, c.Crash(2))
		require.NoError(t, c.Crash(3))
		time.Sleep(2 * calmTime)
		r = record(t, h)
	})
	return r
}

const phoneWidth, desktopWidth = 360, 1100

// checkPhone requires that nothing is wider than a phone, and that each number in a table has a label.
func (b *browser) checkPhone(name string) {
	b.screenshot(name)
	b.resize(phoneWidth)
	defer b.resize(desktopWidth)
	b.await(`[document.documentElement, ...document.querySelectorAll(".wide")].every((e) => e.scrollWidth <= e.clientWidth)`)
	require.Empty(b.t, b.eval(`[...document.querySelectorAll("td.number")].filter((cell) =>
		!/[A-Z]/.test(getComputedStyle(cell, "::before").content)).map((cell) => cell.outerHTML)`))
	b.screenshot(name + "-phone")
}

func TestPageInABrowser(t *testing.T) {
	slowtest.Mark(t)
	t.Parallel()
	b := startBrowser(t)
	healthy, held := recordShop(t)
	p := &player{recording: healthy, played: make(map[*httptest.ResponseRecorder]bool)}
	web := httptest.NewServer(p)
	defer web.Close()
	b.resize(desktopWidth)
	b.call("Page.navigate", params{"url": web.URL}, nil)

	b.awaitText("#tables", "1,249")
	require.Equal(t, "shop: Server 3 (rome)", b.eval("document.title"))
	require.Equal(t, "ok", b.eval("health.className"))
	require.Regexp(t, `^3 of 3 servers up; the cluster survives one failure\s+No backup is recorded.$`, b.text("#health"))
	require.Contains(t, b.text("#commands"), longName+"\t10\t1\t")
	require.Regexp(t, `Server 2 \(oslo\)\t\w+\t<script>`, b.text("#members"), "the address is there to read")
	require.Equal(t, "0", b.eval("document.images.length"))
	const lineOfCommands = `document.querySelector("#throughput path").getAttribute("d")`
	b.await(lineOfCommands + `.includes("L")`)
	require.Equal(t, 1, strings.Count(b.eval(lineOfCommands), "M"))
	b.checkPhone("healthy")

	// The keyboard reaches a link, and the reader selects a name. Both survive changes all around them.
	b.pressTab()
	require.Equal(t, "http://192.0.2.1:7190/", b.eval("document.activeElement.href"))
	b.eval(`getSelection().selectAllChildren(document.querySelector("#tables td"))`)
	p.play(held, "")
	b.awaitText("#releases", "The new program runs on server 3")
	b.await(lineOfCommands + `.split("M").length === 3`) // The restart has left a gap.
	require.Equal(t, []string{"Server 1 (paris)", "Orders"}, []string{b.eval("document.activeElement.innerText"), b.eval("getSelection()")})
	b.pressTab()
	require.Equal(t, "events", b.eval("document.activeElement.id"), "the list can be scrolled by keyboard")
	require.Contains(t, b.text("#releases"), "The activation waits for server 1: ")
	require.Equal(t, "degraded", b.eval("health.className"))
	require.Contains(t, b.text("#events .bad-text"), "Server 2 is silent: ")
	require.Contains(t, b.text("#members [data-key='2']"), server.Version(), "its last version is remembered")
	b.checkPhone("held")

	p.play(held, "/application")
	b.awaitText("#failures", "/application has failed")
	require.Equal(t, "degraded commands,tables", b.eval(`health.className + " " + [...document.querySelectorAll(".stale")].map((e) => e.id)`))
	p.play(held, "/")
	b.awaitText("#role", "unreachable")
	require.Equal(t, "unknown", b.eval("health.className"))

	p.play(recordDeadMajority(t), "")
	b.call("Page.navigate", params{"url": web.URL + "/?again"}, nil)
	b.awaitText("#troubled", "users/7, the catalog: not available")
	require.Equal(t, "no-leader,silent,silent", b.eval(`[...document.querySelectorAll(".strip")].map((s) => [...new Set([...s.children].map((i) => i.className))])`))
	require.Contains(t, b.text("#health"), "users/0, users/1")
	b.checkPhone("dead-majority")
}
