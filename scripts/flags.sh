# shellcheck shell=sh
# Sets the go command's flags for tests and checks, so that they share one build of each package. Read this script with `.` in
# the root of the module.

# On a fresh machine, compiling takes longer than testing. So nothing is compiled that no test uses: debug information, and
# the C version of a compression that the Pebble log turns off. Builds that tests start inherit this.
lean="$("${GO:-go}" env GOFLAGS) -tags=pebblegozstd -gcflags=all=-dwarf=false -ldflags=-w"
# These are the flags with which scripts/lib.sh compiles the library and the command.
. scripts/overlay.sh
export GO GOFLAGS="$lean -trimpath -buildmode=pie '-overlay=$overlay'"

# The tests that use package rapid get a fixed seed, like the others. `make long` tries new seeds.
export RAPID_SEED="${RAPID_SEED:-1}"
