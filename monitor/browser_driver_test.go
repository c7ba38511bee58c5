package monitor_test

import (
	"bufio"
	"encoding/json"
	"flag"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

var screenshots = flag.String("screenshots", "", "a directory for pictures of the pages that the browser test opens")

// findChromium returns the path of a Chromium executable, or skips the test.
func findChromium(t *testing.T) string {
	for _, name := range []string{os.Getenv("CHROMIUM"), "chromium", "chromium-browser", "google-chrome"} {
		if path, err := exec.LookPath(name); name != "" && err == nil {
			return path
		}
	}
	t.Skip("no Chromium in PATH; install it (Debian: apt install chromium), or set CHROMIUM to its path")
	return ""
}

// browser controls one tab of Chromium with the DevTools protocol, whose messages are JSON with a zero byte at the end.
type browser struct {
	t        *testing.T
	requests *os.File
	answers  *os.File
	reader   *bufio.Reader
	session  string
	lastID   int
}

// browserTimeout only ends a test that hangs.
const browserTimeout = 2 * time.Minute

func startBrowser(t *testing.T) *browser {
	chromium := findChromium(t)
	profile, err := os.MkdirTemp("", "chromium")
	require.NoError(t, err)
	arguments := []string{
		"--headless", "--disable-gpu", "--disable-quic", "--no-first-run", "--disable-background-networking", "--disable-component-update",
		"--disable-sync", "--hide-scrollbars", "--user-data-dir=" + profile, "--remote-debugging-pipe",
	}
	if os.Geteuid() == 0 { // Chromium does not start as root otherwise
		arguments = append(arguments, "--no-sandbox")
	}
	itsInput, requests, err := os.Pipe()
	require.NoError(t, err)
	answers, itsOutput, err := os.Pipe()
	require.NoError(t, err)
	c := exec.Command(chromium, arguments...)
	c.ExtraFiles = []*os.File{itsInput, itsOutput}
	require.NoError(t, c.Start())
	t.Cleanup(func() {
		_ = requests.Close() // Chromium exits at the end of its input.
		timer := time.AfterFunc(10*time.Second, func() { _ = c.Process.Kill() })
		defer timer.Stop()
		_ = c.Wait() // The exit status says nothing about the page.
		_ = answers.Close()
		_ = os.RemoveAll(profile) // A child process may still write there, which would fail the cleanup of t.TempDir.
	})
	require.NoError(t, itsInput.Close())
	require.NoError(t, itsOutput.Close())
	b := &browser{t: t, requests: requests, answers: answers, reader: bufio.NewReader(answers)}
	var tab struct{ TargetID, SessionID string }
	b.call("Target.createTarget", params{"url": "about:blank"}, &tab)
	b.call("Target.attachToTarget", params{"targetId": tab.TargetID, "flatten": true}, &tab)
	b.session = tab.SessionID
	b.call("Emulation.setFocusEmulationEnabled", params{"enabled": true}, nil)
	return b
}

type params = map[string]any

func (b *browser) call(method string, arguments params, result any) {
	b.t.Helper()
	b.lastID++
	request := params{"id": b.lastID, "method": method, "params": arguments}
	if b.session != "" {
		request["sessionId"] = b.session
	}
	text, err := json.Marshal(request)
	require.NoError(b.t, err)
	_, err = b.requests.Write(append(text, 0))
	require.NoError(b.t, err)
	require.NoError(b.t, b.answers.SetReadDeadline(time.Now().Add(browserTimeout)))
	var answer struct {
		ID            int
		Result, Error json.RawMessage
	}
	for answer.ID != b.lastID {
		text, err := b.reader.ReadBytes(0)
		require.NoError(b.t, err, method)
		require.NoError(b.t, json.Unmarshal(text[:len(text)-1], &answer))
	}
	require.Empty(b.t, string(answer.Error), method)
	if result != nil {
		require.NoError(b.t, json.Unmarshal(answer.Result, result))
	}
}

// eval returns the value of a JavaScript expression, or the description of its exception.
func (b *browser) eval(expression string) string {
	b.t.Helper()
	var r struct {
		Result struct{ Value, Description string }
	}
	b.call("Runtime.evaluate", params{"expression": "String(" + expression + ")"}, &r)
	return r.Result.Value + r.Result.Description
}

// text returns the visible text of an element.
func (b *browser) text(selector string) string {
	return b.eval(fmt.Sprintf("document.querySelector(%q).innerText", selector))
}

func (b *browser) await(condition string) {
	b.t.Helper()
	for end := time.Now().Add(browserTimeout); b.eval(condition) != "true"; time.Sleep(50 * time.Millisecond) {
		if time.Now().After(end) {
			b.t.Fatalf("not %s:\n%s", condition, b.text("body"))
		}
	}
}

func (b *browser) awaitText(selector, text string) {
	b.t.Helper()
	b.await(fmt.Sprintf("document.querySelector(%q).innerText.includes(%q)", selector, text))
}

func (b *browser) resize(width int) {
	b.call("Emulation.setDeviceMetricsOverride", params{"width": width, "height": 900, "deviceScaleFactor": 1, "mobile": false}, nil)
}

func (b *browser) pressTab() {
	for _, kind := range []string{"keyDown", "keyUp"} {
		b.call("Input.dispatchKeyEvent", params{"type": kind, "key": "Tab", "windowsVirtualKeyCode": 9}, nil)
	}
}

func (b *browser) screenshot(name string) {
	if *screenshots == "" {
		return
	}
	var picture struct{ Data []byte }
	b.call("Page.captureScreenshot", params{"captureBeyondViewport": true}, &picture)
	require.NoError(b.t, os.WriteFile(filepath.Join(*screenshots, name+".png"), picture.Data, 0o600))
}
