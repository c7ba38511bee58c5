package server

import (
	"runtime/debug"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock/internal/wire"
)

func TestVersionComesFromTheBuildInfo(t *testing.T) {
	t.Parallel()
	of := func(main debug.Module, deps ...*debug.Module) string {
		return versionOf(&debug.BuildInfo{Main: main, Deps: deps, Settings: []debug.BuildSetting{{Key: "vcs.revision", Value: "0123456789abcdef"}}})
	}
	require.Equal(t, "v1.2.3", of(debug.Module{Path: modulePath, Version: "v1.2.3"}))
	require.Equal(t, wire.Release+"+0123456789ab", of(debug.Module{Path: modulePath, Version: "(devel)"}))
	require.Equal(t, wire.Release+"+abcdef012345", of(debug.Module{Path: modulePath, Version: "v0.0.0-20260131140500-abcdef012345"}))
	require.Equal(t, wire.Release+"+abcdef012345.dirty", of(debug.Module{Path: modulePath, Version: "v0.2.1-0.20260131140500-abcdef012345+dirty"}))
	app := debug.Module{Path: "example.com/app", Version: "v9.9.9"}
	require.Equal(t, "v1.2.3", of(app, &debug.Module{Path: modulePath, Version: "v1.2.3"}))
	replaced := debug.Module{Path: modulePath, Version: "v1.2.3", Replace: &debug.Module{Path: "../oarlock"}}
	require.Equal(t, wire.Release, of(app, &replaced), "the commit is the application's")
}
