#!/bin/sh
# Runs script.txt through the programs in C, C++ and Python. Each must print transcript.txt. `go test` does the same for
# Go.
cd "$(dirname "$0")/../.." || exit 1
here=examples/languages
lib=$PWD/build/lib
work=$(mktemp -d) || exit 1
trap 'rm -rf "$work"' EXIT

plays() { # plays LANGUAGE COMMAND...
	language=$1
	shift
	command -v "$1" >/dev/null 2>&1 || { echo "$language: skipped, there is no $1"; return; }
	"$@" <"$here/script.txt" >"$work/transcript" && diff "$here/transcript.txt" "$work/transcript" || { echo "$language: failed, or its output differs from transcript.txt"; exit 1; }
	echo "$language: ok"
}
built() { # built COMPILER SOURCE: as a program in $work
	command -v "${1%% *}" >/dev/null 2>&1 || return
	$1 -Wall -Wextra -Werror -Ibindings/c/include -Ibindings/cpp/include "$here/$2" -L"$lib" -loarlock "-Wl,-rpath,$lib" -o "$work/$2.program" || exit 1
}
built "gcc -std=c99" stock.c
built "g++ -std=c++17" stock.cpp
plays C "$work/stock.c.program"
plays C++ "$work/stock.cpp.program"
export OARLOCK_LIBRARY="$lib/liboarlock.so.1" PYTHONPATH=bindings/python PYTHONDONTWRITEBYTECODE=1
plays Python python3 "$here/stock.py"
