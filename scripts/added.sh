#!/bin/sh
# Usage: sh scripts/added.sh COMMIT. Prints the files of the working tree that were added after COMMIT. A file that has only
# moved is not among them. Moves are followed commit by commit, so later edits of a moved file do not make it new.
set -eu
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT

# -B also finds a move that leaves a small file in the old place.
changes() { git -c core.quotePath=false "$@" --name-status -B -M -l0; }

changes log --reverse --first-parent -m --format= "$1..HEAD" >"$work/changes"
# A copy of the index makes untracked files visible, and leaves the user's index alone.
cp -p "$(git rev-parse --git-path index)" "$work/index"
export GIT_INDEX_FILE="$work/index"
git add --intent-to-add .
changes diff HEAD >>"$work/changes"

awk -F '\t' '
	/^A/ { added[$2] = 1 }
	/^[RC]/ { added[$3] = added[$2] }
	END { for (file in added) if (added[file]) print file }
' "$work/changes" | sort | while IFS= read -r file; do
	[ ! -f "$file" ] || printf '%s\n' "$file"
done
