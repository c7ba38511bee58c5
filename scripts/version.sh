#!/bin/sh
# Copies the version in the file VERSION into the constants of Go, C and Python. They are committed, because `go get` runs
# no script. With --check, it changes nothing, and fails if a constant differs.
cd "$(dirname "$0")/.." || exit 1
mode=$1
version=$(grep -Ex '[0-9]+\.[0-9]+\.[0-9]+(-dev)?' VERSION) ||
	{ echo "VERSION must hold a version such as 1.2.3 or 1.2.3-dev" >&2 && exit 1; }

constant() { # constant FILE DECLARATION VALUE
	[ "$mode" = --check ] || sed -i "s/^$2 \".*\"\$/$2 \"$3\"/" "$1"
	grep -qFx "$2 \"$3\"" "$1" || { echo "$1 does not have version $3: run sh scripts/version.sh" >&2 && exit 1; }
}

constant internal/wire/release.go 'const Release =' "$version"
constant capi/internal.h '#define OAR_VERSION' "$version"
constant bindings/python/oarlock/_version.py 'VERSION =' "$(echo "$version" | sed 's/-dev$/.dev0/')"
