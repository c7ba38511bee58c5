#!/bin/sh
# `sh scripts/wheel.sh LIBRARY-FOLDER COMMAND-FOLDER WHEEL-FOLDER` packs the Python package into a wheel, together with
# the library and the command that scripts/lib.sh has built, and prints the wheel's path. The binaries may be for
# another architecture, because the wheel's tag is derived from them.
cd "$(dirname "$0")/.." || exit 1
[ $# -eq 3 ] || { echo "usage: sh scripts/wheel.sh LIBRARY-FOLDER COMMAND-FOLDER WHEEL-FOLDER" >&2; exit 2; }
library=$(realpath -e "$1/liboarlock.so.1") && command=$(realpath -e "$2/oarlock") ||
	{ echo "build the library and the command first: make lib" >&2; exit 1; }
work=$(mktemp -d) || exit 1
trap 'rm -rf "$work"' EXIT

sh scripts/python.sh venv >&2 || exit 1
# The build runs in a copy, because setuptools leaves files in the source folder and would pack those of an earlier
# build.
cp -R bindings/python "$work/package" && rm -rf "$work/package/build" || exit 1
OARLOCK_LIBRARY_PREBUILT="$library" OARLOCK_COMMAND_PREBUILT="$command" build/venv/bin/python -m pip wheel -q \
	--disable-pip-version-check --no-deps --no-build-isolation -w "$work" "$work/package" >&2 || exit 1
wheel=$(basename "$work"/*.whl)
mkdir -p "$3" && mv "$work/$wheel" "$3/" && printf '%s\n' "$3/$wheel"
