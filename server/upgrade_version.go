package server

import (
	"regexp"
	"runtime/debug"
	"sync"

	"github.com/oarlock/oarlock/internal/wire"
)

// modulePath is this module's name in the build information of a program.
const modulePath = "github.com/oarlock/oarlock"

// Version returns the version of oarlock in the running program: the module's tag, or else the version of the source
// code followed by the commit, if that is known. It is meant for people: do not use it to detect features.
func Version() string { return version() }

var version = sync.OnceValue(func() string {
	info, ok := debug.ReadBuildInfo()
	if !ok {
		return wire.Release
	}
	return versionOf(info)
})

// pseudoVersion matches the end of the version that the go command makes up for a commit without a tag. The number at
// its start says nothing about the source code, so only the commit is used.
var pseudoVersion = regexp.MustCompile(`[-.]\d{14}-([0-9a-f]{12})(\+dirty)?$`)

func versionOf(info *debug.BuildInfo) string {
	module := info.Main
	for _, d := range info.Deps {
		if d.Path == modulePath {
			module = *d
			for module.Replace != nil {
				module = *module.Replace
			}
		}
	}
	if found := pseudoVersion.FindStringSubmatch(module.Version); found != nil {
		if found[2] != "" {
			return wire.Release + "+" + found[1] + ".dirty"
		}
		return wire.Release + "+" + found[1]
	}
	if module.Version != "" && module.Version != "(devel)" {
		return module.Version
	}
	for _, s := range info.Settings {
		if s.Key == "vcs.revision" && info.Main.Path == modulePath && len(s.Value) >= 12 {
			return wire.Release + "+" + s.Value[:12]
		}
	}
	return wire.Release
}
