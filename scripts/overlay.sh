#!/bin/sh
# Writes the file for `go build -overlay` that the library is built with, and prints its path. GO is the go command.
#
# Go's runtime unblocks SIGCHLD, SIGPROF, SIGRTMIN and SIGSTKFLT in all its threads, even if the host has blocked them. A
# host that waits for one of them would lose it to a thread of the library. The overlay replaces the runtime's signal
# table with a copy that treats these four like other signals (docs/decisions/0016).
cd "$(dirname "$0")/.." || exit 1
go=${GO:-go}
root=$("$go" env GOROOT) || exit 1
original=$root/src/runtime/sigtab_linux_generic.go
folder=$PWD/build/runtime
new=$folder/new.$$ # renamed into place, because other builds may be reading the files
mkdir -p "$folder" || exit 1
trap 'rm -f "$new"' EXIT

sed -E 's:^(	/\* (16|17|27|34) \*/ \{_Sig[A-Za-z]+) \+ _SigUnblock:\1:' "$original" >"$new" || exit 1
if [ "$(diff "$original" "$new" | grep -c '^>')" -ne 4 ]; then
	printf '%s has an unexpected signal table: build with the Go version named in go.mod\n' "$("$go" version)" >&2
	exit 1
fi
mv "$new" "$folder/sigtab" || exit 1
printf '{"Replace": {"%s": "%s"}}\n' "$original" "$folder/sigtab" >"$new" && mv "$new" "$folder/overlay.json" || exit 1
printf '%s\n' "$folder/overlay.json"
