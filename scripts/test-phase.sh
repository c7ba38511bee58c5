#!/bin/sh
# Runs one phase of scripts/test.sh, or one test of that phase. A failure of `make test` prints such a command.
#
#   sh scripts/test-phase.sh packages ./raft TestStoriesMatchTheirTranscripts
cd "$(dirname "$0")/.." || exit 1
. scripts/flags.sh
phase=$1
shift
report=$PWD/build/test/report

# packages lists all packages but capi, which has no Go tests and which scripts/lib.sh compiles.
packages() { "$GO" list -f '{{if or .TestGoFiles .XTestGoFiles (not .CgoFiles)}}{{.ImportPath}}{{end}}' ./...; }

# Linking a package's tests takes seconds. So `make test` leaves out the packages that test examples, released programs, the
# tools for tests and the project itself. It also leaves out optional parts and small utilities, which the tests of the
# command use.
outer='examples|internal/compat|test/(edits|names|report|rules|world)|(cmd/oarlock|capi)/internal'
outer="$outer|bindings/parity|internal/testcluster|sim/(mutants|internal/shardsim)|[a-z]+/(sm|server|replica|log|transport)test"
outer="$outer|archive|monitor|slim|persistentlog/(dblog|pebblelog)|internal/(system|text)"
outer="/oarlock/($outer)(/|\$)"

# slow_tests prints "FOLDER TEST" for each test that -short skips or shortens. test/rules checks that it finds them all.
slow_tests() {
	files=$("$GO" list -f '{{range .TestGoFiles}}{{$.Dir}}/{{.}}{{"\n"}}{{end}}{{range .XTestGoFiles}}{{$.Dir}}/{{.}}{{"\n"}}{{end}}' ./...) || return 1
	printf '%s\n' "$files" | while read -r file; do [ -z "$file" ] || echo ".${file#"$PWD"}"; done | xargs awk '
		/^func / { test = $2; sub(/\(.*/, "", test) }
		/^\t+(slowtest\.Mark\(t\)|[a-z].* testing\.Short\(\))/ { folder = FILENAME; sub(/\/[^\/]*$/, "", folder); print folder, test }' | sort -u
}

# go_test FLAGS PACKAGES [PACKAGE [TEST]] tests PACKAGES, or what the remaining arguments select. Fewer garbage collections
# make the compiler and the tests faster.
go_test() {
	flags=$1 selected=$2
	[ -z "$3" ] || flags="$flags -count=1" selected=$3
	[ -z "$4" ] || flags="$flags -run ^$4\$"
	set -f
	# shellcheck disable=SC2086
	GOGC=400 "$report" -vet=off -p 3 -timeout 30m $flags $selected
}

# go_test_slow LIST [PACKAGE [TEST]] runs the tests of a list that slow_tests has printed, in full.
go_test_slow() {
	go_test "-run ^($(echo "$1" | cut -d ' ' -f 2 | paste -sd '|' -))\$" "$(echo "$1" | cut -d ' ' -f 1 | uniq)" "$2" "$3"
}

# With -short, package rapid does a fifth of its checks. 100 are cheap.
go_test_short() {
	export RAPID_CHECKS=500
	go_test -short "$@"
}

# test_modules MODULES [MODULE PACKAGE [TEST]] runs all tests of MODULES, or what the remaining arguments select.
test_modules() {
	failed=0
	for module in ${2:-$1}; do
		output=$(cd "$module" && go_test "" ./... "$3" "$4" 2>&1) || failed=1
		printf '%s\n' "$output" | sed "s|^repeat:|& $module|"
	done
	return "$failed"
}

# The race detector runs on the packages that use goroutines. It skips slow tests that use a single goroutine, such as
# package replicatest; `make long RUN=race` includes them. The slowest packages start first, so that no core idles.
race() {
	concurrent=$("$GO" list ./persistentlog/pebblelog ./persistentlog/seglog ./server/... ./client/... ./internal/admin ./internal/remote \
		./transport/... ./archive ./sharedport . \
		./persistentlog/... ./internal/store/storedir ./internal/store/owndir | grep -v '/replicatest$') || return 1
	one='TestRandomFaultsCauseNoSilentDataLoss|TestEveryFlippedBit|TestEveryCorruptByte|TestAnyFailedFileSystemCall|TestEveryEntryIsAnsweredAsByTheReleasedVersion'
	one="$one|TestWithoutFaultsEveryCall|TestInASessionOnlyExpiry|TestSameSeedMakesTheSameRun|TestModelTriggersEachKindOfFault"
	one="$one|TestSegmentLogMatchesTheMemoryLogOnRandomCalls|TestSuiteFailsALogThatHidesDamage|TestTortureFindsEveryKindOfBug"
	one="$one|TestEveryReachableStateIsRestored"
	one="$one|TestLeaderThatFallsSilentCosts|/(RandomCallsAgreeWithAPlainModel|BlocksOfAnySizeComeBack)\$"
	# The detector needs its own build anyway, so it uses Go's unchanged runtime.
	GOFLAGS=$lean
	# Pebble links these packages, but the tests hardly run them.
	without_inlining net/http html text google.golang.org golang.org/x github.com/gogo github.com/prometheus github.com/getsentry
	# By default, the detector maps new memory for each large buffer. Clearing the old memory is faster than those page faults.
	export GORACE="clear_shadow_mmap_threshold=67108864 $GORACE" OARLOCK_SLOW_TESTS=1
	go_test "-race -short -skip $one" "$concurrent" "$@"
}

# portable tests the locks, syncs and writes of macOS, and then the README's program with them
# (design/testing.md#other-systems). It skips slow tests that concern only the contents of files.
portable() {
	export GOFLAGS="$GOFLAGS -tags=pebblegozstd,oarlock_portable" OARLOCK_SLOW_TESTS=1
	go_test "-short -skip FlippedBit|WrongLength|NotMistakenFor|RandomCrashes|TestPebbleLogPasses" "./examples/words ./transport/tcp
		./persistentlog/pebblelog ./persistentlog/seglog ./persistentlog ./internal/store/storedir ./internal/store/owndir" "$@"
}

# Each phase has what it needs also when it runs alone.
if [ -z "$OARLOCK_BUILT" ] || [ "$phase" = build ] || [ "$phase" = whole-library ]; then
	"$GO" build -o "$report" ./test/report || exit 1
fi
case $OARLOCK_BUILT$phase in
c | python | docs) sh scripts/lib.sh wheel || exit 1 ;;
slow-c | slow-python | parity | releases) sh scripts/lib.sh || exit 1 ;;
esac

# shellcheck disable=SC2046,SC2086
case $phase in
build) all=$(packages) && GOGC=400 "$GO" list -export $(echo "$all" | grep -Ev "$outer") >/dev/null ;; # It links nothing: the tests link the programs that they run.
library) sh scripts/lib.sh wheel ;;
packages) all=$(packages) && go_test_short "$(echo "$all" | grep -Ev "$outer|/cmd/oarlock\$")" "$@" ;;
command) go_test_short ./cmd/oarlock "$@" ;;
c) sh scripts/c.sh short "$@" ;;
venv) sh scripts/python.sh venv ;;
python) sh scripts/python.sh short "$@" ;;

whole-library) sh scripts/lib.sh && sh scripts/lib.sh asan ;;
slow-packages) all=$(slow_tests) && go_test_slow "$(echo "$all" | grep -v '^./cmd/oarlock ')" "$@" ;;
slow-command) all=$(slow_tests) && go_test_slow "$(echo "$all" | grep '^./cmd/oarlock ')" "$@" ;;
outer-packages) all=$(packages) && go_test_short "$(echo "$all" | grep -E "$outer")" "$@" ;;
modules) test_modules "hashicorp internal/compat/aliasdiff" "$@" ;;
bench) for_bench && test_modules bench "$@" ;;
portable) portable "$@" ;;
race) race "$@" ;;
slow-c) sh scripts/c.sh slow "$@" ;;
slow-python) sh scripts/python.sh slow "$@" ;;
parity) sh scripts/parity.sh "$@" ;;
deploy) sh scripts/deploy.sh ;;
releases) sh scripts/released.sh --quick "$@" ;;
docs) sh scripts/docs.sh test ;;
readme) sh scripts/readme-test.sh ;;
world) LONG='' SEED='' STEPS='' ONLY='' nice -n 19 sh scripts/world.sh optional ;;
*) echo "there is no phase \"$phase\": the end of scripts/test-phase.sh lists them" >&2 && exit 2 ;;
esac
