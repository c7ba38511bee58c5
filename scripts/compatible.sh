#!/bin/sh
# Checks that programs written for any release still compile. Prints each incompatible change of the Go API, and fails
# if there is one. The releases come from the history of this repository. OARLOCK_ONLY_LAST_RELEASE leaves out the older ones.
set -eu
. scripts/toolchain.sh
releases=$(cut -d " " -f 1 internal/compat/releases.txt)
[ -z "${OARLOCK_ONLY_LAST_RELEASE:-}" ] || releases=$(echo "$releases" | tail -n 1)
apidiff="${GO:-go} run golang.org/x/exp/cmd/apidiff@v0.0.0-20261211212107-2c960c75c82f"
module=github.com/oarlock/oarlock
build=$PWD/build
mkdir -p "$build"
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT

# run_apidiff shows the tool's messages only if it fails, because it lists every internal package that it ignores.
run_apidiff() {
	$apidiff "$@" 2>"$work/log" && return
	cat "$work/log" >&2
	return 1
}

# drop_renames removes apidiff's false reports about a type that was renamed or moved, and whose old name is now an
# alias: apidiff does not follow aliases across packages. A report is dropped if its two types differ only in that way.
drop_renames() {
	git grep -hE '^(type |	)[A-Z][A-Za-z0-9]* += ([a-z]+\.)?[A-Z][A-Za-z0-9]*$' -- '*.go' ':!*_test.go' |
		sed 's/^type //; s/= \([a-z]*\.\)\{0,1\}//' >"$work/aliases"
	awk '
		function resolve(name) { while (name in target) name = target[name]; return name }
		function normalize(text, out) {
			gsub(/github\.com\/oarlock\/oarlock[a-z\/]*\./, "", text)
			while (match(text, /[A-Za-z][A-Za-z0-9]*/)) {
				out = out substr(text, 1, RSTART - 1) resolve(substr(text, RSTART, RLENGTH))
				text = substr(text, RSTART + RLENGTH)
			}
			return out text
		}
		NR == FNR { if (resolve($1) != resolve($2)) target[resolve($1)] = resolve($2); next }
		split($0, part, /: changed from | to /) != 3 || normalize(part[2]) != normalize(part[3])
	' "$work/aliases" "$1"
}

# The current API is loaded once for all releases.
run_apidiff -m -w "$work/current.api" "$module"
failed=0
for release in $releases; do
	cached=$build/released-$release.api
	if [ ! -s "$cached" ]; then
		sh scripts/checkout.sh "$release" "$work/$release"
		(cd "$work/$release" && run_apidiff -m -w "$cached.new" "$module")
		mv "$cached.new" "$cached"
	fi
	run_apidiff -m -incompatible "$cached" "$work/current.api" >"$work/changes"
	${GO:-go} -C internal/compat/aliasdiff run . "$cached" "$work/current.api" >>"$work/changes"
	# The examples are not part of the API. scripts/released.sh runs those of the releases.
	changes=$(drop_renames "$work/changes" | sed "\#^- package $module/examples/.*: removed\$#d")
	[ -z "$changes" ] || {
		printf 'programs written against %s would not compile:\n%s\n' "$release" "$changes"
		failed=1
	}
done
exit "$failed"
