# shellcheck shell=sh
# Sets the go command's flags for demos, tests and checks, so that they share one build of each package. Read this script
# with `.` in the root of the module.
. scripts/toolchain.sh
. scripts/compiler.sh

# On a fresh machine, compiling takes longer than testing. So nothing is compiled that no test uses: debug information, and
# the C version of a compression that the Pebble log turns off. Builds that tests start inherit this.
lean="$GOFLAGS -tags=pebblegozstd -ldflags=-w"
# The compiler is faster if it collects garbage only when it has much. Its results, and their keys in the cache, stay the same.
# The limit must well exceed its live data, which is about 1 GiB for the tests of tables and messages. Otherwise it only collects.
lean="$lean '-toolexec=env GOGC=off GOMEMLIMIT=2GiB'"
# These are the flags with which scripts/lib.sh compiles the library and the command.
. scripts/overlay.sh
export GO GOFLAGS="$lean -trimpath -buildmode=pie '-overlay=$overlay'"

# with_hashicorp NAME puts the module hashicorp into one workspace with this one. Alone, it would compile and analyse oarlock again.
with_hashicorp() {
	GOWORK=$PWD/build/workspace/$1/go.work
	mkdir -p "${GOWORK%/*}" && rm -f "$GOWORK" && export GOWORK && "$GO" work init "$PWD" "$PWD/hashicorp"
}

# for_bench sets the flags for checking the module bench, where speed does not matter. With cgo, it would compile Zstandard.
for_bench() {
	export CGO_ENABLED=0
	without_inlining go.etcd.io go.opentelemetry.io go.uber.org github.com/lni github.com/hashicorp github.com/cockroachdb/pebble
}

# The tests that use package rapid get a fixed seed, like the others. `make long` tries new seeds.
export RAPID_SEED="${RAPID_SEED:-1}"
