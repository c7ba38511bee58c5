#!/bin/sh
# Runs all tests of the C and C++ interfaces against the library that scripts/lib.sh has built: the header, the exported
# symbols, the tests in bindings/c/tests with and without AddressSanitizer, the programs in the docs, the examples, and
# the installation.
#
# `sh scripts/c.sh pull` runs only the C tests whose names begin with "pull", and `sh scripts/c.sh cpp` only the C++
# tests. GO is the go command. TEST_JOBS is the number of tests that run at once.
cd "$(dirname "$0")/.." || exit 1
logs=build/test
jobs=${TEST_JOBS:-6}
missing=0

need() { # need WHAT WHERE-FROM
	printf 'missing: %s. %s\n' "$1" "$2" >&2
	missing=1
}

command -v gcc >/dev/null 2>&1 || need gcc "Debian: apt install gcc"
command -v nm >/dev/null 2>&1 || need nm "Debian: apt install binutils"
for built in liboarlock.so.1 liboarlock.a; do
	[ -f "build/lib/$built" ] || need "build/lib/$built" "make lib"
done
[ "$missing" -eq 0 ] || exit 1
mkdir -p "$logs" || exit 1

step() { # step NAME COMMAND...: its output is shown if it fails
	name=$1
	shift
	began=$(date +%s)
	if "$@" >"$logs/c-$name.log" 2>&1; then
		printf 'ok     %-12s %3ds  %s\n' "$name" $(($(date +%s) - began)) "$(grep 'skipped' "$logs/c-$name.log" | paste -sd ';' -)"
		return
	fi
	grep -v '^ok ' "$logs/c-$name.log" | tail -n 100
	printf 'FAILED %-12s %3ds  The whole output is in %s.\n' "$name" $(($(date +%s) - began)) "$logs/c-$name.log"
	exit 1
}

# The tests are compiled without optimisation, which would cost more time than it saves. They become one object file,
# which is linked twice.
compile() { # compile FOLDER LIBRARY-FOLDER FLAGS
	mkdir -p "$1" || exit 1
	# shellcheck disable=SC2086
	gcc -std=c99 -Wall -Wextra -Wpedantic -Werror -g $3 "-DSOURCE_DIR=\"$PWD\"" -Ibindings/c/include bindings/c/tests/*.c -r -o "$1/tests.o" &&
		gcc $3 "$1/tests.o" -L"$2" -loarlock "-Wl,-rpath,$PWD/$2" -lpthread -o "$1/tests"
}

plain() { # plain [NAME...]
	compile build/c build/lib "" && TEST_JOBS=$jobs build/c/tests "$@"
}

# The signal masks depend on the link order of the library's objects, so the signal tests also run with the archive.
static() {
	gcc build/c/tests.o build/lib/liboarlock.a -lpthread -lm -ldl -lresolv -o build/c/static && TEST_JOBS=$jobs build/c/static signals
}

# The tests also read ASAN_OPTIONS, and run fewer iterations if it is set.
sanitized() {
	compile build/c-asan build/lib-asan -fsanitize=address &&
		TEST_JOBS=$jobs ASAN_OPTIONS=detect_leaks=1:abort_on_error=0 build/c-asan/tests "$@"
}

# The C++ tests always run with AddressSanitizer, because the wrapper manages memory.
cpp() {
	command -v g++ >/dev/null 2>&1 || { echo "C++ is skipped: there is no g++ (Debian: apt install g++)"; return; }
	mkdir -p build/cpp || return 1
	g++ -std=c++17 -Wall -Wextra -Wpedantic -Wshadow -Wconversion -Werror -g1 -fsanitize=address -Ibindings/c/include \
		-Ibindings/cpp/include bindings/cpp/tests/tests.cpp -Lbuild/lib-asan -loarlock "-Wl,-rpath,$PWD/build/lib-asan" -lpthread -o build/cpp/tests &&
		ASAN_OPTIONS=detect_leaks=1 build/cpp/tests && PORT=4621 sh bindings/c/tests/readme.sh cpp
}

if [ "$1" = cpp ]; then
	sh scripts/lib.sh asan && cpp
	exit
fi
if [ $# -gt 0 ]; then
	plain "$@" && sh scripts/lib.sh asan && sanitized "$@"
	exit
fi

# Most tests wait for timers and processes, so four lanes run at the same time. A lane ends at its first failure.
(
	step tests plain
	step static static
	step header sh bindings/c/tests/header.sh
	step glibc sh bindings/c/tests/glibc.sh
	step toolchain sh bindings/c/tests/toolchain.sh
	step install sh scripts/install-test.sh
) &
lanes=$!
(
	for language in c rust node; do
		step "counter-$language" env PORT=4611 sh bindings/c/tests/readme.sh "$language"
	done
	step example sh examples/c-counter/run.sh
	step parts sh examples/c-parts/run.sh
) &
lanes="$lanes $!"
failed=0
if (step asan-library sh scripts/lib.sh asan); then
	(
		step asan sanitized
		step abi sh bindings/c/tests/abi.sh
		step broken sh examples/c-broken/run.sh
	) &
	lanes="$lanes $!"
	(
		step cpp cpp
		step languages sh examples/languages/run.sh
	) || failed=1
else
	failed=1
fi
for lane in $lanes; do
	wait "$lane" || failed=1
done
exit "$failed"
