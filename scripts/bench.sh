#!/bin/sh
# Builds the benchmark, and runs it with the given arguments. All systems are compiled with the flags of the installed
# command, so they share compiled packages with `make lib`. docs/dev/testing.md#benchmarks has examples.
cd "$(dirname "$0")/.." || exit 1
. scripts/flags.sh
GOFLAGS="$GOFLAGS -buildvcs=false" # Otherwise each commit would link the peers and the release again.
cd bench || exit 1
"$GO" build -o ../build/bench/bench . || exit 1
exec ../build/bench/bench "$@"
