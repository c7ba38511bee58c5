#!/bin/sh
# Builds the program and checks all its state machines. Exits with 0 if each bug is found and the correct machine
# passes.
cd "$(dirname "$0")/../.." || exit 1
lib=$PWD/build/lib
work=$(mktemp -d) || exit 1
trap 'rm -rf "$work"' EXIT
gcc -std=c99 -Wall -Wextra -Werror -Ibindings/c/include examples/c-broken/ballots.c -L"$lib" -loarlock "-Wl,-rpath,$lib" -o "$work/ballots" || exit 1
"$work/ballots"
