package monitor

import (
	"embed"
	"net/http"
)

// pageAssets holds the files of the monitoring page. They are served unchanged, and load nothing from other hosts.
//
//go:embed page
var pageAssets embed.FS

// pageRoutes maps each route of the monitoring page to its file.
var pageRoutes = map[string]http.Handler{
	"/{$}":            servePageFile("index.html", "text/html; charset=utf-8"),
	"/page.css":       servePageFile("page.css", "text/css; charset=utf-8"),
	"/page.js":        servePageFile("page.js", "text/javascript; charset=utf-8"),
	"/dom.js":         servePageFile("dom.js", "text/javascript; charset=utf-8"),
	"/plot.js":        servePageFile("plot.js", "text/javascript; charset=utf-8"),
	"/shards.js":      servePageFile("shards.js", "text/javascript; charset=utf-8"),
	"/application.js": servePageFile("application.js", "text/javascript; charset=utf-8"),
	"/icon.svg":       servePageFile("icon.svg", "image/svg+xml"),
}

func servePageFile(name, kind string) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
		content, err := pageAssets.ReadFile("page/" + name)
		if err != nil {
			http.Error(w, err.Error(), http.StatusInternalServerError)
			return
		}
		w.Header().Set("Content-Type", kind)
		_, _ = w.Write(content) // The write fails only if the client has disconnected.
	})
}
