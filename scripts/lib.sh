#!/bin/sh
# Builds everything that `make install` installs. build/lib gets liboarlock as a shared library and as an archive, and
# the licences of all linked code. Both libraries export only the functions of oarlock.h. build/bin gets the command. GO
# is the go command. Go's cache makes the build quick when nothing has changed. An argument selects a part:
#   shared  the shared library and the licences
#   wheel   the same, and the command
#   arm64   like wheel, into build/lib-arm64 and build/bin-arm64, with a cross compiler (CC_ARM64)
#   asan    the shared library, into build/lib-asan, with its C code under AddressSanitizer
cd "$(dirname "$0")/.." || exit 1
. scripts/toolchain.sh
go=${GO:-go}

need() { # need COMMAND WHAT-FOR WHERE-FROM
	command -v "$1" >/dev/null 2>&1 && return
	printf 'missing: %s %s. %s\n' "$1" "$2" "$3" >&2
	exit 1
}

need "$go" "builds the library" "https://go.dev/dl"
need gcc "compiles its C side" "Debian: apt install gcc"
need readelf "lists the symbols of glibc" "Debian: apt install binutils"

# The linker gets the list of exported symbols, and the name that programs ask the loader for.
linker="-Wl,--version-script=$PWD/capi/liboarlock.map -Wl,-soname,liboarlock.so.1"
# Go's cache does not look into the files that the linker reads. Their checksum, as the value of a variable that does
# not exist, makes the go command link again when they change.
table="-X main.table=$(cat capi/liboarlock.map scripts/lib.sh | cksum | tr ' ' -)"

. scripts/overlay.sh
. scripts/compiler.sh
go=$GO
tags=pebblegozstd
build() { # build FLAGS...: go build, with flags that scripts/flags.sh repeats to share compiled packages
	# The compiler is faster with fewer collections.
	GOGC=${GOGC:-400} "$go" build -overlay "$overlay" -tags "$tags" -trimpath "$@"
}

# old_symbols lists the functions of libc that got a new default version after glibc 2.28, each with the version that
# it has in 2.28.
old_symbols() {
	readelf -W --dyn-syms "$("$cc" -print-file-name=libc.so.6)" | awk '
		$4 == "FUNC" && $7 != "UND" && split($8, part, /@+GLIBC_/) == 2 && split(part[2], number, ".") >= 2 {
			name = part[1]
			rank = number[2] * 100 + number[3]
			if (rank >= 2900) next
			if ($8 ~ /@@/) current[name] = 1
			if (rank > best[name]) { best[name] = rank; version[name] = "GLIBC_" part[2] }
		}
		END { for (name in version) if (!(name in current)) print name, version[name] }'
}

stub() { # stub SONAME PATTERN: a library in $stubs with the old symbols that match, for the linker only
	grep -E "^($2) " "$stubs/symbols" >"$stubs/chosen" || exit 1
	awk '{ print "void " $1 "(void) {}" }' "$stubs/chosen" >"$stubs/stub.c"
	awk '{ names[$2] = names[$2] " " $1 ";" } END { for (v in names) print v " {" names[v] " };" }' \
		"$stubs/chosen" >"$stubs/stub.map"
	"$cc" -w -shared -nostdlib -fPIC "$stubs/stub.c" "-Wl,--version-script=$stubs/stub.map,-soname,$1" \
		-o "$stubs/${1%.*}" || exit 1
}

# for_old_glibc sets `old_glibc` to linker flags with which the result also runs on glibc 2.28.
#
# glibc 2.34 moved the functions of libpthread and libresolv into libc and gave them new versions, which older systems
# lack. The old versions still exist in every glibc. Linking against stubs of the two old libraries selects them, and
# records the file in which an old loader must look. Two functions need a wrapper instead: res_search had another name,
# and __libc_start_main has always been in libc. With its old version a program's own constructors do not run on an old
# system; the command has none.
for_old_glibc() { # for_old_glibc FOLDER
	cc=${CC:-gcc} stubs=$PWD/$1/stubs old_glibc='' old_start=''
	mkdir -p "$stubs" && old_symbols >"$stubs/symbols" || exit 1
	grep -q '^pthread_create ' "$stubs/symbols" || return 0 # this glibc is older than 2.34
	stub libpthread.so.0 '(pthread|sem)_[a-z_]*'
	stub libresolv.so.2 __res_search
	"$cc" -c -O2 -fPIC -fvisibility=hidden -o "$stubs/search.o" -x c - <<END || exit 1
int __res_search(const char *, int, int, unsigned char *, int);
int res_search(const char *name, int class, int type, unsigned char *answer, int size) {
    return __res_search(name, class, type, answer, size);
}
END
	"$cc" -c -O2 -fPIC -fvisibility=hidden -o "$stubs/start.o" -x c - <<END || exit 1
__asm__(".symver old_start, __libc_start_main@$(sed -n 's/^__libc_start_main //p' "$stubs/symbols")");
int old_start(void *, int, void *, void *, void *, void *, void *);
int __wrap___libc_start_main(void *run, int argc, void *argv, void *init, void *fini, void *unload, void *stack) {
    return old_start(run, argc, argv, init, fini, unload, stack);
}
END
	old_glibc="-L$stubs $stubs/search.o -lresolv -lpthread"
	old_start="-Wl,--wrap=__libc_start_main $stubs/start.o"
}

shared() { # shared FOLDER LDFLAGS
	mkdir -p "$1" || exit 1
	build -buildmode=c-shared -ldflags "$2 $table -extldflags '$linker $old_glibc'" -o "$1/liboarlock.so.1" ./capi || exit 1
	rm -f "$1/liboarlock.so.h" # Go's generated header exposes Go types; use oarlock.h
	ln -sf liboarlock.so.1 "$1/liboarlock.so"
}

# The archive contains one object in which only the public functions are global. Otherwise it would clash with any other
# archive built by Go. `ld -d` allocates the common symbols, because objcopy cannot hide them before that.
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
command_() { # command_ FOLDER
	mkdir -p "$1" || exit 1
	build -buildmode=pie -ldflags "-s -w $table -linkmode=external -extldflags '$old_glibc $old_start'" \
		-o "$1/oarlock" ./cmd/oarlock || exit 1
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
	for_old_glibc build/lib-arm64
	shared build/lib-arm64 "-s -w"
	command_ build/bin-arm64
	exit 0
fi
if [ "$1" = asan ]; then
	tags=$tags,oarlockasan # with CGO_CFLAGS, Go would compile every package again that depends on net
	old_glibc= # the sanitizer must intercept the versions of this machine
	shared build/lib-asan ""
	exit 0
fi
mkdir -p build/lib || exit 1
[ -n "$1" ] || : >build/lib/begun || exit 1
licences build/lib
echo "shared library (the first time, Go compiles everything: minutes)"
for_old_glibc build/lib
shared build/lib "-s -w"
[ "$1" = shared ] && exit 0
echo "command"
command_ build/bin
[ "$1" = wheel ] && exit 0
echo "archive"
archive
# it has the start time, with which scripts/install.sh compares the sources
mv build/lib/begun build/lib/complete || exit 1
printf 'built: %s\n' "$(ls -x build/lib/liboarlock.* build/bin/oarlock)"
