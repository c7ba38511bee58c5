#!/bin/sh
# Builds and runs the test of the whole product (docs/dev/testing.md). It reads LONG, SEED, STEPS, ONLY and VERBOSE from the
# environment. Without them, it does the short run. The argument "build" only builds build/world, "scenes" runs
# only the scenes, and "bugs" checks that the test finds each planted bug within LONG.
#
# The test edits Go's standard library, so a new version of Go may break it. With the argument "optional", that is no failure,
# unless CI is set.
cd "$(dirname "$0")/.." || exit 1
. scripts/toolchain.sh
[ "$(uname)" = Linux ] || { echo "skipped: the test of the whole product needs Linux"; exit 0; }
[ "$1" != bugs ] || exec "${GO:-go}" run ./sim/mutants -go="${GO:-go}" -world="${LONG:-30m}" -only="$ONLY"
flags="-buildvcs=false -trimpath -tags=pebblegozstd,world -gcflags=all=-dwarf=false -ldflags=-w" # as in scripts/flags.sh

# edit_go compiles only the edited packages, so that a fault in oarlock's own code is never a reason to skip.
edit_go() (
	. test/world/internal/virtual/overlay.sh
	GOFLAGS=$flags "$GO" build -overlay "$overlay" runtime context net os os/signal
)

if [ "$1" = optional ] && [ -z "$CI" ] && ! why=$(edit_go 2>&1); then
	echo "skipped: the test of the whole product cannot edit this version of Go: $(echo "$why" | head -n 2 | paste -sd ' ' -)"
	exit 0
fi
. test/world/internal/virtual/overlay.sh

# The command's other tests are left out, because they start real processes.
files=$("$GO" list -f '{{range .GoFiles}}cmd/oarlock/{{.}} {{end}}' ./cmd/oarlock) || exit 1
# shellcheck disable=SC2086
GOFLAGS=$flags GOGC=400 \
	"$GO" test -c -vet=off -overlay "$overlay" -o build/world $files cmd/oarlock/world_test.go || exit 1
[ "$1" != build ] || exit 0
[ "$1" != scenes ] || exec build/world -test.timeout=0 -world.scenes
exec build/world -test.timeout=0 -world.long="${LONG:-0}" -world.seed="${SEED:-0}" -world.steps="$STEPS" -world.only="$ONLY" \
	-world.verbose="${VERBOSE:-0}" ${BUG_OVERLAY:+-world.bug}
