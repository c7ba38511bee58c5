package monitor

import (
	"embed"
	"net/http"
)

// pageAssets holds the files of the monitoring page. They are served unchanged, and load nothing from other hosts.
//
//go:embed page
var page embed.FS

// pageRoutes maps each route of the monitoring page to its file.
var pageFiles = map[string]http.Handler{
	"/{$}":      pageFile("index.html", "text/html; charset=utf-8"),
	"/page.css": pageFile("page.css", "text/css; charset=utf-8"),
	"/page.js":  pageFile("page.js", "text/javascript; charset=utf-8"),
	"/plot.js":  pageFile("plot.js", "text/javascript; charset=utf-8"),
	"/icon.svg": pageFile("icon.svg", "image/svg+xml"),
}

func pageFile(name, kind string) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
		content, err := page.ReadFile("page/" + name)
		if err != nil {
			http.Error(w, err.Error(), http.StatusInternalServerError)
			return
		}
		w.Header().Set("Content-Type", kind)
		_, _ = w.Write(content) // The write fails only if the client has disconnected.
	})
}
