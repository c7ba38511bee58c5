#!/bin/sh
# Programs that were compiled for ABI 1.1 work with this library: every function, member and number of that header is
# unchanged, and such a program runs. PORT is a free port.
cd "$(dirname "$0")/../../.." || exit 1
old=bindings/c/tests/abi-1.1
lib=$PWD/build/lib-asan
work=$(mktemp -d) || exit 1
trap 'rm -rf "$work"' EXIT
fail() { printf 'abi: %s\n' "$*"; exit 1; }

# Declaring the old functions again fails if a type has changed. OAR_WORK_ALL grows with new kinds of work.
{
	printf '#include <oarlock.h>\n#include <stdio.h>\n'
	awk '/^OAR_API/, /;/' "$old/oarlock.h"
	printf '#define SHOW(x) printf(#x " %%lld\\n", (long long)(x));\nint main(void) {\nSHOW(sizeof(oar_entry))\n'
	awk '
		/^#define OAR_[A-Z_]* [0-9(]/ && $2 != "OAR_ABI_MINOR" && $2 != "OAR_WORK_ALL" { print "SHOW(" $2 ")" }
		/^ *X\(OAR_/ { split($1, word, /[(,]/); print "SHOW(" word[2] ")" }
		/^}/ { type = "" }
		type != "" && (match($0, /\(\*[a-z_]+\)/) || match($0, /[a-z_0-9]+[[;]/)) {
			member = substr($0, RSTART, RLENGTH)
			gsub(/[^a-z_0-9]/, "", member)
			print "SHOW(offsetof(" type ", " member ")) SHOW(sizeof(((" type " *)0)->" member "))"
		}
		/^typedef struct .*[{]$/ { type = $3 }' "$old/oarlock.h"
	echo "}"
} >"$work/layout.c"
layout() { gcc -Werror "-I$1" "$work/layout.c" -o "$work/layout" && "$work/layout"; }
layout "$old" >"$work/old" && layout bindings/c/include >"$work/new" && diff "$work/old" "$work/new" || fail "the header has changed"
[ "$(wc -l <"$work/old")" -gt 500 ] || fail "the members of the header were not found"

nm -D --defined-only build/lib/liboarlock.so.1 | awk '{ print $3 }' >"$work/exported"
sed -n 's/^OAR_API [^(]*[ *]\(oar_[a-z_]*\)(.*/\1@@OAR_1/p' "$old/oarlock.h" | grep -vxFf "$work/exported" && fail "these functions are gone"

gcc -Wall -Wextra -Werror -g -fsanitize=address "$old/program.c" -L"$lib" -loarlock "-Wl,-rpath,$lib" -o "$work/program" &&
	"$work/program" "$work/data" "${PORT:-4631}"
