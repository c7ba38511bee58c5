# shellcheck shell=sh
# Writes the file for `go build -overlay` that the library is built with. Read this script with `.` in the root of the
# module. It sets `overlay` to the path of that file, and GO to the go command that must be used with it.
#
# Go's runtime unblocks SIGCHLD, SIGPROF, SIGRTMIN and SIGSTKFLT in all its threads, even if the host has blocked them.
# A host that waits for one of them would lose it to a thread of the library. The overlay replaces the runtime's signal
# table with a copy that treats these four like other signals (design/bindings.md#signals).
GO=${GO:-go}
goroot=$("$GO" env GOROOT) && module_cache=$("$GO" env GOMODCACHE) || exit 1
mkdir -p build/runtime || exit 1

# A toolchain that the go command has downloaded lies in the module cache, where an overlay may not replace any file.
# Such a toolchain is used through a link. The underscore hides the link from package patterns such as ./...
case $goroot in
"${module_cache%/}"/*)
	GOROOT=$PWD/build/runtime/_goroot
	[ "$(readlink "$GOROOT")" = "$goroot" ] || ln -sfn "$goroot" "$GOROOT" || exit 1
	goroot=$GOROOT GO=$GOROOT/bin/go PATH=$GOROOT/bin:$PATH GOTOOLCHAIN=local
	export GOROOT GO PATH GOTOOLCHAIN
	;;
esac

overlay=$PWD/build/runtime/overlay.json
(
	original=$goroot/src/runtime/sigtab_linux_generic.go
	patched=$PWD/build/runtime/sigtab
	new=$patched.$$ # renamed into place, because other builds may be reading the files
	trap 'rm -f "$new"' EXIT
	sed -E 's:^(	/\* (16|17|27|34) \*/ \{_Sig[A-Za-z]+) \+ _SigUnblock:\1:' "$original" >"$new" || exit 1
	if [ "$(diff "$original" "$new" | grep -c '^>')" -ne 4 ]; then
		printf '%s has an unexpected signal table: build with the Go version named in go.mod\n' "$("$GO" version)" >&2
		exit 1
	fi
	mv "$new" "$patched" || exit 1
	printf '{"Replace": {"%s": "%s"}}\n' "$original" "$patched" >"$new" && mv "$new" "$overlay"
) || exit 1
