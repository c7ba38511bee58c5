#!/bin/sh
# The runtime is patched even if the Go toolchain lies in the module cache, as one does that the go command has
# downloaded. GO is the go command.
source=$(cd "$(dirname "$0")/../../.." && pwd) || exit 1
work=$(mktemp -d) || exit 1
trap 'rm -rf "$work"' EXIT
installed=$(cd "$source" && "${GO:-go}" env GOROOT) || exit 1
cd "$work" && mkdir modules && ln -s "$installed" modules/toolchain || exit 1
export GOMODCACHE="$work/modules" GOROOT="$work/modules/toolchain" GO="$installed/bin/go" GOFLAGS=
. "$source/scripts/overlay.sh"
# -n prints the compiler's command lines without running them.
"$GO" build -a -n -overlay "$overlay" runtime >commands 2>&1 || { cat commands; exit 1; }
grep -q 'compile .* \./build/runtime/sigtab\|compile .*'" $work/build/runtime/sigtab" commands ||
	{ echo "the runtime would be compiled without the patched signal table"; exit 1; }
