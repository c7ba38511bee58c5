#!/bin/sh
# Compiles the header in every dialect, compares it with the exported symbols, and runs two programs: one that loads the
# library with dlopen, and one that forks before its first call.
cd "$(dirname "$0")/../../.." || exit 1
source=bindings/c/tests/programs/header.c
lib=$PWD/build/lib
work=$(mktemp -d) || exit 1
trap 'rm -rf "$work"' EXIT
fail() { printf 'header: %s\n' "$*"; exit 1; }

strict="-Wall -Wextra -Wpedantic -Wshadow -Wundef -Werror -Ibindings/c/include"
dialects() { # dialects COMPILER LANGUAGE DIALECT...
	compiler=$1 language=$2
	shift 2
	command -v "$compiler" >/dev/null 2>&1 || { printf '%s: skipped, it is not on this machine\n' "$compiler"; return; }
	for dialect; do
		# shellcheck disable=SC2086
		"$compiler" -x "$language" "-std=$dialect" $strict "$source" -L"$lib" -loarlock "-Wl,-rpath,$lib" -o "$work/program" ||
			fail "$compiler does not take it as $dialect"
		"$work/program" || fail "the program that $compiler made of it as $dialect ends with $?"
	done
	printf '%s: %s\n' "$compiler" "$*"
}
dialects gcc c c89 c99 c11 c17 c2x
dialects clang c c89 c99 c11 c17 c2x
dialects g++ c++ c++98 c++11 c++14 c++17 c++20
dialects clang++ c++ c++98 c++11 c++14 c++17 c++20

ignores() { # ignores COMPILER LANGUAGE CAST: compiles a proposal whose status is ignored
	printf '#include <oarlock.h>\nvoid f(oar_client *c) { %s oar_client_propose(c, 0, "", 0, 0, 0, 0); }\n' "$3" |
		"$1" -x "$2" -Werror -Ibindings/c/include -c -o "$work/ignores.o" - 2>"$work/ignores.txt"
}
for pair in gcc:c clang:c g++:c++ clang++:c++; do
	command -v "${pair%:*}" >/dev/null 2>&1 || continue
	[ "$pair" != gcc:c ] || [ "$(gcc -dumpversion | cut -d. -f1)" -ge 11 ] || continue
	ignores "${pair%:*}" "${pair#*:}" '(void)' || fail "${pair%:*} warns about a status that is cast to void"
	! ignores "${pair%:*}" "${pair#*:}" '' || fail "${pair%:*} does not warn about an ignored status"
done

snippet() { # snippet COMPILER FENCE LANGUAGE PAGE: compiles that block of the page
	command -v "$1" >/dev/null 2>&1 || return 0
	awk -v "fence=\`\`\`$2" '$0 == fence { on = 1; next } /^```$/ { on = 0 } on' "$4" >"$work/snippet"
	[ -s "$work/snippet" ] && "$1" -x "$3" -Wall -Werror -Ibindings/c/include -Ibindings/cpp/include -fsyntax-only "$work/snippet" ||
		fail "the $2 block of $4 does not compile"
}
snippet gcc c c docs/build/shards.md
snippet g++ cpp c++ docs/build/shards.md

if command -v g++ >/dev/null 2>&1; then
	g++ -std=c++17 -Ibindings/c/include -Ibindings/cpp/include -fsyntax-only bindings/cpp/tests/own_names.cpp ||
		fail "oarlock.hpp takes a name that applications use"
fi

# The library, the archive and the linker's version script must list exactly the functions of the header.
tr '\n' ' ' <bindings/c/include/oarlock.h | sed 's/;/;\n/g' | sed -n 's/.*OAR_API[_A-Z]* \([^(]*[ *]\)\(oar_[a-z_]*\)(.*/\2/p' | sort >"$work/declared"
[ "$(wc -l <"$work/declared")" -gt 70 ] || fail "the functions of the header were not found"
same() { # same WHERE FILE
	diff "$work/declared" "$2" >"$work/difference" && return
	cat "$work/difference"
	fail "what $1 has (>) is not what the header declares (<)"
}
sed -n 's/^ *\(oar_[a-z_]*\);$/\1/p' capi/liboarlock.map | sort >"$work/map"
same capi/liboarlock.map "$work/map"
nm -D --defined-only "$lib/liboarlock.so.1" | awk '$2 != "A" { sub(/@.*/, "", $3); print $3 }' | sort >"$work/exported"
same liboarlock.so.1 "$work/exported"
nm -g --defined-only "$lib/liboarlock.a" 2>/dev/null | awk 'NF == 3 { print $3 }' | sort >"$work/archived"
same liboarlock.a "$work/archived"
readelf -d "$lib/liboarlock.so.1" | grep -q 'soname: \[liboarlock.so.1\]' || fail "the library's soname is not liboarlock.so.1"
printf 'exports: %s functions\n' "$(wc -l <"$work/declared")"

# An application's signal handler must not run on a goroutine's stack, so C may call Go only through the macros of
# internal.h.
grep -n 'oargo_[a-z_]*(' capi/*.c | grep -v 'OAR_GO(oargo_\|OAR_GO_IN_CALLBACK([^,]*, oargo_\|OAR_IN_BACKGROUND\(_TIMED\)\?(oargo_' && fail "these lines call Go without OAR_GO or OAR_IN_BACKGROUND"
echo "calls into Go: ok"

gcc -std=gnu99 -Wall -Wextra -Werror -Ibindings/c/include bindings/c/tests/programs/loads.c -lpthread -ldl -o "$work/loads" || exit 1
nm -D --undefined-only "$work/loads" | grep -q ' oar_' && fail "loads.c is linked with the library"
"$work/loads" "$lib/liboarlock.so.1" || fail "a program that loads the library with dlopen fails"
echo "dlopen: ok"

gcc -std=c99 -Wall -Wextra -Wpedantic -Werror -Ibindings/c/include bindings/c/tests/programs/forks.c -L"$lib" -loarlock "-Wl,-rpath,$lib" -o "$work/forks" || exit 1
"$work/forks" || fail "a program that forks first ends with $?"
echo "fork: ok"
