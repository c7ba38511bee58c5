#!/bin/sh
# Builds all that `make install` installs: liboarlock into build/lib, as a shared library with its link and as an
# archive, both with nothing visible but the functions of oarlock.h; the licences of what is linked, beside them; the
# command, into build/bin. `sh scripts/lib.sh shared` builds only the shared library and the licences, `sh
# scripts/lib.sh asan` the shared one into build/lib-asan with its C code under AddressSanitizer, `sh
# scripts/lib.sh arm64` the shared one and the licences into build/lib-arm64 with a cross compiler (CC_ARM64). Go's
# cache makes it quick when nothing changed. GO is the go command.
cd "$(dirname "$0")/.." || exit 1
go=${GO:-go}

need() { # need COMMAND WHAT-FOR WHERE-FROM
	command -v "$1" >/dev/null 2>&1 && return
	printf 'missing: %s %s. %s\n' "$1" "$2" "$3" >&2
	exit 1
}

need "$go" "builds the library" "https://go.dev/dl"
need gcc "compiles its C side" "Debian: apt install gcc"

# A table of what is visible, and the name that programs ask the loader for.
linker="-Wl,--version-script=$PWD/capi/liboarlock.map -Wl,-soname,liboarlock.so.1"
# Go's cache does not look into the table: its sum, as a variable that there is not, makes go link again when it
# changed.
table="-X main.table=$(cksum <capi/liboarlock.map | tr ' ' -)"

overlay=$(GO=$go sh scripts/overlay.sh) || exit 1
tags=pebblegozstd
build() { # build FLAGS...: go build, with flags that scripts/test.sh repeats to share compiled packages
	# The linker would drop the debug information, and the compiler is faster with fewer collections.
	GOGC=${GOGC:-400} "$go" build -overlay "$overlay" -tags "$tags" -gcflags=all=-dwarf=false -trimpath "$@"
}

shared() { # shared FOLDER LDFLAGS
	mkdir -p "$1" || exit 1
	build -buildmode=c-shared -ldflags "$2 $table -extldflags '$linker'" -o "$1/liboarlock.so.1" ./capi || exit 1
	rm -f "$1/liboarlock.so.h" # Go's own header, which shows Go's types; oarlock.h is the one
	ln -sf liboarlock.so.1 "$1/liboarlock.so"
}

# The archive is one object in which only the same names can be linked against: two archives made by Go would clash
# otherwise. -d: what C calls common has to have a place before it can be hidden.
archive() {
	need objcopy "hides what is private in the archive" "Debian: apt install binutils"
	work=build/lib/archive
	rm -rf "$work" && mkdir -p "$work" || exit 1
	# The compiler makes the same code for both modes. Telling only the linker avoids compiling all C code a second time.
	build -buildmode=c-shared -ldflags "-s -w -buildmode=c-archive" -o "$work/all.a" ./capi || exit 1
	ld -r -d --whole-archive -o "$work/liboarlock.o" "$work/all.a" || exit 1
	sed -n 's/^ *\(oar_[a-z_]*\);$/\1/p' capi/liboarlock.map >"$work/names" || exit 1
	objcopy --keep-global-symbols="$work/names" "$work/liboarlock.o" || exit 1
	rm -f build/lib/liboarlock.a
	ar rcs build/lib/liboarlock.a "$work/liboarlock.o" || exit 1
	rm -rf "$work"
}

# The command is position independent as the library is, so that Go compiles most packages once for both.
command_() {
	mkdir -p build/bin || exit 1
	build -buildmode=pie -ldflags "-s -w" -o build/bin/oarlock ./cmd/oarlock || exit 1
}

licences() { # licences FOLDER
	echo "licences of what is linked"
	mkdir -p "$1" && GO=$go sh scripts/licences.sh ./capi ./cmd/oarlock >"$1/LICENSES.new" || exit 1
	mv "$1/LICENSES.new" "$1/LICENSES" || exit 1
}

if [ "$1" = arm64 ]; then
	export GOARCH=arm64 CGO_ENABLED=1 CC="${CC_ARM64:-aarch64-linux-gnu-gcc}"
	need "$CC" "compiles the C side for arm64" "Debian: apt install gcc-aarch64-linux-gnu libc6-dev-arm64-cross"
	licences build/lib-arm64
	echo "shared library for arm64 (the first time, Go compiles everything: minutes)"
	shared build/lib-arm64 "-s -w"
	exit 0
fi
if [ "$1" = asan ]; then
	tags=$tags,oarlockasan # with CGO_CFLAGS, Go would compile every package again that depends on net
	shared build/lib-asan ""
	exit 0
fi
mkdir -p build/lib || exit 1
[ "$1" = shared ] || : >build/lib/begun || exit 1
licences build/lib
echo "shared library (the first time, Go compiles everything: minutes)"
shared build/lib "-s -w"
[ "$1" = shared ] && exit 0
echo "archive"
archive
echo "command"
command_
mv build/lib/begun build/lib/complete || exit 1 # its time is that of the start: scripts/install.sh looks for newer sources
printf 'built: %s\n' "$(ls -x build/lib/liboarlock.* build/bin/oarlock)"
