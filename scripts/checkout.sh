#!/bin/sh
# Usage: sh scripts/checkout.sh VERSION DIR. Copies the source of a release in internal/compat/releases.txt from the history
# of this repository into DIR, ready for the go command. Exits with 3 if the history lacks the release.
#
# The copy gets the current versions of its dependencies, which are already in the build cache. It keeps its own versions of
# those that define data formats, and of those that the current code no longer has.
set -eu
mkdir -p "$2"
dir=$(cd "$2" && pwd)
cd "$(dirname "$0")/.."
commit=$(awk -v version="$1" '$1 == version { print $2 }' internal/compat/releases.txt)
[ -n "$commit" ] || { echo "internal/compat/releases.txt has no release $1" >&2; exit 1; }
git cat-file -e "$commit^{commit}" 2>/dev/null || {
	echo "release $1, commit $commit, is not in this history (git fetch --unshallow)" >&2
	exit 3
}
git archive --output "$dir/source.tar" "$commit"
tar -xf "$dir/source.tar" -C "$dir"
rm "$dir/source.tar"
pins=$(awk '
	NR == FNR { current[$1]; next }
	$1 ~ /\/(cockroachdb\/pebble|vmihailenco\/msgpack)\// || /^\t/ && NF == 2 && !($1 in current) { print "-require=" $1 "@" $2 }
' go.mod "$dir/go.mod")
cp go.mod "$dir"
cat go.sum >>"$dir/go.sum"
# shellcheck disable=SC2086
"${GO:-go}" -C "$dir" mod edit $pins
