package rules

import (
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock/internal/slowtest"
)

// fakeGo puts a go command of the version INSTALLED on the PATH. It builds nothing, and prints the version that would.
const fakeGo = `
	unset GO GOTOOLCHAIN MAKEFLAGS
	export PATH="$PWD:$PATH" SETTINGS="$PWD/settings"
	cat >go <<-'END'
		#!/bin/sh
		version=$INSTALLED
		case $GOTOOLCHAIN in go*) version=$GOTOOLCHAIN; [ -z "$OFFLINE" ] || exit 1 ;; esac
		case $* in
		"env GOENV") echo "$SETTINGS" ;;
		"env GOVERSION") echo "$version" ;;
		*) echo "built with $version" ;;
		esac
	END
	chmod +x go
`

func TestBuildsSelectATestedGoUnlessTheUserHasChosen(t *testing.T) {
	page, err := os.ReadFile(filepath.Join(moduleRoot(t), "docs/start/install.md"))
	require.NoError(t, err)
	named := regexp.MustCompile(`GOTOOLCHAIN=(go[0-9.]+)`).FindSubmatch(page)
	require.NotNil(t, named, "the page must tell importers which Go to select")
	tested := string(named[1])
	for _, c := range []struct{ installed, setup, want string }{
		{"go1.26.0", "", "go1.26.0"},
		{"go1.27.1", "", "go1.27.1"},
		{"go1.22.3", "", tested},
		{"go1.26rc1", "", tested},
		{"go1.28rc1", "", tested},
		{"go1.99.0", "export GOTOOLCHAIN=auto", tested},
		{"go1.99.0", "echo GOTOOLCHAIN=auto >settings", tested},
		{"go1.99.0", "echo GOTOOLCHAIN=local >settings", "go1.99.0"},
		{"go1.99.0", "export GOTOOLCHAIN=local", "go1.99.0"},
		{"go1.99.0", "export GOTOOLCHAIN=go1.98.0", "go1.98.0"},
		{"go1.99.0", "export GO=./go", "go1.99.0"},
		{"go1.99.0", "export OFFLINE=1", "go1.99.0"},
	} {
		const commands = "%s%s\nINSTALLED=%s make -s -f '%s/Makefile' build long RUN=sim SEED=1 LONG="
		printed, failed := runScript(t, fmt.Sprintf(commands, fakeGo, c.setup, c.installed, moduleRoot(t)), "scripts")
		require.False(t, failed, "%v: %s", c, printed)
		require.Equal(t, 2, strings.Count(printed, "built with "+c.want+"\n"), "%v: %s", c, printed)
		require.Equal(t, c.setup == "export OFFLINE=1", strings.Contains(printed, "could not fetch"), "%v: %s", c, printed)
	}
}

func TestEveryScriptThatBuildsSelectsTheToolchain(t *testing.T) {
	builds := regexp.MustCompile(`(?im)^[^#\n]*(\$go"?|:-go\}"?|(^|\t|&& )go|\t\$\(GO\)) (-C \S+ )?(build|test|run|install|vet) `)
	selects := regexp.MustCompile(`(?m)^(\.|source) .*/(toolchain|flags|common)\.sh`)
	// Only scripts that have selected it start these.
	inherits := map[string]bool{"scripts/fuzz.sh": true, "bindings/c/tests/toolchain.sh": true}
	var missing []string
	walk(t, func(name, _ string) {
		if name != "Makefile" && !strings.HasSuffix(name, ".sh") || inherits[name] {
			return
		}
		script, err := os.ReadFile(filepath.Join(moduleRoot(t), name))
		require.NoError(t, err)
		for _, line := range builds.FindAllString(string(script), -1) {
			if !selects.Match(script) && !strings.Contains(line, ". scripts/flags.sh") {
				missing = append(missing, name+": "+line)
			}
		}
	})
	report(t, "read scripts/toolchain.sh before building", missing)
}

// Go reuses a compiled package if the compiler's command line is the same. Every package depends on the runtime.
func TestDemoTestsAndLibraryCompileTheSameRuntime(t *testing.T) {
	slowtest.Mark(t)
	if _, err := exec.LookPath("readelf"); err != nil {
		t.Skip("the library needs readelf")
	}
	// With -a -n, the go command only prints the commands for an empty program, which have each key in the cache.
	printed, failed := runScript(t, `
		set -e
		export MAKEFLAGS=
		mkdir -p capi cmd/oarlock && touch capi/liboarlock.map && : >scripts/licences.sh && go mod init empty
		echo 'package main; func main() {}' | tee capi/main.go >cmd/oarlock/main.go
		export GOFLAGS="-buildvcs=false -a -n"
		make -f '`+moduleRoot(t)+`/Makefile' bin/oarlock >plan 2>&1
		sh scripts/lib.sh shared >>plan 2>&1
		(. scripts/flags.sh && "$GO" build runtime) >>plan 2>&1
		grep -e '/compile .* -p runtime ' plan`, "scripts")
	require.False(t, failed, printed)
	keys := regexp.MustCompile(`-buildid \S+`).FindAllString(printed, -1)
	require.Len(t, keys, 3, printed)
	require.Equal(t, []string{keys[0], keys[0], keys[0]}, keys)
}

// newRepository commits the scripts and four files, each with a content of its own.
const newRepository = `
	set -e
	unset $(git rev-parse --local-env-vars)
	export GIT_CONFIG_GLOBAL=/dev/null LC_ALL=C
	commit() { git add --all && git -c user.name=test -c user.email=test@example.com commit -q -m change; }
	write() { for file; do seq 200 | sed "s/.*/$file & $file/" >"$file"; done; }
	git init -q && write kept.sh moved.py wrapped.py dragged.c && commit && git tag old
`

func TestOnlyAddedFilesAreNewWhereverFilesMove(t *testing.T) {
	printed, failed := runScript(t, newRepository+`
		write first.py deleted.c && echo more >>kept.sh && mv moved.py rewritten.py && commit
		write rewritten.py && mv first.py second.py && rm deleted.c && commit
		mv wrapped.py inner.py && echo 'import inner' >wrapped.py && commit
		write moved.py && commit
		write 'not tracked é.sh' && mv dragged.c dropped.c
		before=$(git status --porcelain)
		sh scripts/added.sh old
		[ "$(git status --porcelain)" = "$before" ]`, "scripts")
	require.False(t, failed, printed)
	require.Equal(t, "moved.py\nnot tracked é.sh\nsecond.py\n", printed)
}

func TestLintersSayWhatTheySkipWithoutHistory(t *testing.T) {
	printed, failed := runScript(t, "sh scripts/lint.sh", "scripts")
	require.False(t, failed, printed)
	require.Contains(t, printed, "skipped: ")

	printed, failed = runScript(t, newRepository+`
		mkdir tools && ln -s /usr/bin/true tools/micromamba
		printf '#!/bin/sh\necho "finding in $2"; exit 1\n' >tools/shellcheck && chmod +x tools/shellcheck
		PATH=$PWD/tools:$PATH
		commit && git clone -q --depth 1 "file://$PWD" shallow && cd shallow
		write new.sh && sh scripts/lint.sh`, "scripts")
	require.True(t, failed, printed)
	require.Regexp(t, `^skipped: .*--unshallow\)\nfinding in new.sh\n$`, printed)
}
