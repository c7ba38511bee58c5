#!/bin/sh
# Checks that the required tools are installed, so that a target does not fail halfway with a misleading error.
missing=0

need() { # need COMMAND WHAT-FOR WHERE-FROM
	if ! command -v "$1" >/dev/null 2>&1; then
		printf 'missing: %-11s %s. %s\n' "$1" "$2" "$3" >&2
		missing=1
	fi
}

need go "builds and tests everything" "https://go.dev/dl"
need gcc "compiles the C side and the race detector's runtime" "Debian: apt install gcc; macOS: xcode-select --install"
need make "runs these targets" "Debian: apt install make"
exit "$missing"
