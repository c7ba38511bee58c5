#!/bin/sh
# `sh scripts/wheel.sh LIBRARY-FOLDER WHEEL-FOLDER` packs the Python package and a library that scripts/lib.sh has built
# into a wheel, and prints its path. The library may be for another machine: the wheel's tag follows from it.
cd "$(dirname "$0")/.." || exit 1
[ $# -eq 2 ] || { echo "usage: sh scripts/wheel.sh LIBRARY-FOLDER WHEEL-FOLDER" >&2; exit 2; }
library=$(realpath -e "$1/liboarlock.so.1") || { echo "build the library first: make lib" >&2; exit 1; }
work=$(mktemp -d) || exit 1
trap 'rm -rf "$work"' EXIT

sh scripts/python.sh venv >&2 || exit 1
# A build leaves files where it is made, and would pack those of an earlier one.
cp -R bindings/python "$work/package" && rm -rf "$work/package/build" || exit 1
OARLOCK_LIBRARY_PREBUILT="$library" build/venv/bin/python -m pip wheel -q --disable-pip-version-check --no-deps \
	--no-build-isolation -w "$work" "$work/package" >&2 || exit 1
wheel=$(basename "$work"/*.whl)
mkdir -p "$2" && mv "$work/$wheel" "$2/" && printf '%s\n' "$2/$wheel"
