#!/bin/sh
# The key-value store that each release wrote opens whole, is rebuilt from the log, and is restored from a backup. It rises
# to the highest level, and survives a kill there. PORT is a free port.
# With the arguments LIBRARY-FOLDER and DATA-FOLDER, the script instead writes the files of a release.
set -eu
cd "$(dirname "$0")/../../.."
lib=${1:-$PWD/build/lib} address=127.0.0.1:${PORT:-4632}
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
gcc -Wall -Wextra -Werror -Ibindings/c/include bindings/c/tests/programs/released_store.c -L"$lib" -loarlock "-Wl,-rpath,$lib" -o "$work/store"

continue_archive() { # continue_archive ARCHIVE
	for source in database log backup; do
		dir=$(mktemp -d -p "$work")
		tar -xzf "$1" --no-same-owner -C "$dir"
		case $source in
		log) rm -r "$dir/data/kv-state" ;;
		backup) rm -r "$dir/data" && mkdir -m 700 "$dir/data" && mv "$dir/first.backup" "$dir/data/restore.backup" ;;
		esac
		echo "from the $source"
		status=0
		{ "$work/store" rise "$dir/data" "$address" || status=$?; } 2>"$work/errors" # The shell reports the kill there too.
		[ "$status" = 137 ] || { cat "$work/errors" >&2 && exit 1; }
		"$work/store" continue "$dir/data" "$address"
	done
}

if [ $# -gt 0 ]; then
	(cd "$work" && ./store record data "$address" >/dev/null)
	tar -czf "$2/store.tar.gz" --exclude 'reserve*' -C "$work" data first.backup
	continue_archive "$2/store.tar.gz" >"$2/store.txt"
	exit
fi
for archive in internal/compat/testdata/*/store.tar.gz; do
	continue_archive "$archive" >"$work/output"
	diff "${archive%.tar.gz}.txt" "$work/output"
done
