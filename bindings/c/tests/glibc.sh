#!/bin/sh
# The shared library and the command need no symbol that is newer than glibc 2.28. If OLD_GLIBC names the root folder of
# an installation of that glibc, with its headers, the test also runs both on it.
cd "$(dirname "$0")/../../.." || exit 1
work=$(mktemp -d) || exit 1
trap 'rm -rf "$work"' EXIT
fail() { printf 'glibc: %s\n' "$*"; exit 1; }

for file in build/lib/liboarlock.so.1 build/bin/oarlock; do
	readelf -W --dyn-syms "$file" | grep ' UND .*@GLIBC_' >"$work/needed" || fail "$file needs no symbol of glibc"
	grep -E '@GLIBC_([^2]|2\.(29|[3-9][0-9]))' "$work/needed" && fail "$file needs these symbols, which glibc 2.28 lacks"
	# Before glibc 2.34 the thread functions are not in libc, and the old loader looks for them only in the named file.
	readelf -d "$file" | grep -q 'NEEDED.*libpthread\.so\.0' || fail "$file does not name libpthread.so.0"
	readelf -W -V "$file" | grep 'Name: GLIBC_[A-Z]' && fail "$file needs this feature of the loader"
done
echo "symbol versions: ok"

[ -n "${OLD_GLIBC:-}" ] || { echo "the run on glibc 2.28 is skipped: OLD_GLIBC is not set"; exit 0; }
libs=$OLD_GLIBC/lib64
loader=$(ls "$libs"/ld-linux*.so.*) || exit 1
"$loader" --library-path "$libs" "$libs/libc.so.6" | grep -q 'version 2\.28' || fail "$OLD_GLIBC is not glibc 2.28"
# The programs name the old loader, because the tests start themselves again.
old_gcc() {
	gcc -std=gnu99 "--sysroot=$OLD_GLIBC" "-B$OLD_GLIBC/usr/lib64" "-L$OLD_GLIBC/usr/lib64" -Ibindings/c/include "$@" \
		"-Wl,--dynamic-linker=$loader,--disable-new-dtags,-rpath,$libs,-rpath,$PWD/build/lib" -lpthread -ldl
}
export LD_BIND_NOW=1 # a missing symbol is an error even if no test calls it
"$loader" --library-path "$libs" build/bin/oarlock --version || fail "the command does not run"
old_gcc bindings/c/tests/programs/loads.c -o "$work/loads" && "$work/loads" build/lib/liboarlock.so.1 || fail "dlopen fails"
old_gcc "-DSOURCE_DIR=\"$PWD\"" bindings/c/tests/*.c -Lbuild/lib -loarlock -o "$work/tests" && "$work/tests" "$@" || fail "the tests fail"
echo "on glibc 2.28: ok"
