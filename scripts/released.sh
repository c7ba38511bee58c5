#!/bin/sh
# Runs the Go, C and Python examples of each release, unchanged, against the current code. The examples come from the
# history of this repository, together with their own tests and the pages that those tests read. Needs `make lib`.
# "mixed" runs a @replicated class in a cluster of 0.2.0 and the current code; it builds the C library of 0.2.0.
# "groups" upgrades a cluster of 0.2.0 that has several groups, and then creates shards.
# Usage: sh scripts/released.sh [--quick] [go] [c] [python] [mixed] [groups]. --quick does not run the "broken" examples,
# and runs "mixed" and "groups" only if they are named. GO is the go command.
cd "$(dirname "$0")/.." || exit 1
root=$PWD
releases="8894f79 f1dac12"
quick=
[ "$1" != --quick ] || { quick=1 && shift; }
languages=${*:-go c python$([ -n "$quick" ] || echo ' mixed groups')}
for language in $languages; do
	case $language in
	go | groups) ;;
	c | python | mixed) [ -f build/lib/liboarlock.so.1 ] || { echo "missing: build/lib/liboarlock.so.1. Run make lib"; exit 1; } ;;
	*) echo "unknown language $language: use go, c, python, mixed or groups"; exit 1 ;;
	esac
done
for release in $releases; do
	git cat-file -e "$release^{commit}" 2>/dev/null && continue
	echo "skipped: the examples of the releases: commit $release is not in this history (git fetch --unshallow)"
	exit 0
done
work=$(mktemp -d) || exit 1
trap 'rm -rf "$work"' EXIT

# assemble RELEASE LANGUAGE builds a tree with the current code, and with the examples and documents of the release.
assemble() {
	tree=$work/$1-$2
	mkdir "$tree" && ln -s "$root/build" "$tree/build" || return 1
	for entry in *; do
		case $entry in
		build | examples | docs | README.md) ;;
		*) cp -R "$entry" "$tree" || return 1 ;;
		esac
	done
	git archive --output "$tree.tar" "$1" examples docs README.md && tar -xf "$tree.tar" -C "$tree"
}

# skip_broken RELEASE EXAMPLE removes one of the "broken" examples, which only run the state machine checker and need
# most of the processor time. Those of 0.1.0 are never run, because they compare the wording of the checker's reports.
skip_broken() { [ "$1" != 8894f79 ] && [ -z "$quick" ] || rm -r "examples/$2"; }

# With -trimpath, the copied packages come from the build cache.
test_go() {
	go=${GO:-go}
	GOFLAGS="$("$go" env GOFLAGS) -trimpath"
	export GOFLAGS
	"$go" list -export ./examples/... >/dev/null && skip_broken "$1" broken && "$go" test -vet=off ./examples/...
}

test_c() {
	# Structs may gain members at the end, so an initializer that omits them is not an error.
	gcc -fsyntax-only -Wall -Wextra -Werror -Wno-missing-field-initializers -Ibindings/c/include examples/c-broken/*.c ||
		return 1
	skip_broken "$1" c-broken || return 1
	for script in examples/*/run.sh; do
		PORT=${PORT:-4641} sh "$script" || { echo "$script failed"; return 1; }
	done
}

test_python() {
	sh "$root/scripts/python.sh" venv && skip_broken "$1" python-broken || return 1
	OARLOCK_LIBRARY=$root/build/lib/liboarlock.so.1 PYTHONPATH=$root/bindings/python \
		PYTHONPYCACHEPREFIX=$root/build/venv/bytecode PYTHONDONTWRITEBYTECODE= \
		"$root/build/venv/bin/python" -m pytest -q -p no:cacheprovider examples/python-*
}

# show_failure LOG prints the lines that report a failure, which the servers' log lines may have pushed far up, and the end.
show_failure() {
	grep -n -B 3 -A 12 -E '^ *--- FAIL|^FAIL|^panic:|^fatal error:|^E  |^Traceback|Error( Trace)?:|error:|_test\.go:[0-9]+:| failed$' "$1" |
		head -n 300
	echo "--- the last lines of the log:"
	tail -n 40 "$1"
}

# The examples mostly wait for elections, so the languages run in parallel. The releases take turns, because their
# examples use the same ports.
jobs=
for language in $languages; do
	if [ "$language" = mixed ]; then
		OARLOCK_MIXED_LIBRARY=$root/build/lib/liboarlock.so.1 "${GO:-go}" test -vet=off -count=1 ./cmd/oarlock \
			-run TestReplicatedClassGivesTheResultsOfTheReleaseInAMixedCluster &
		jobs="$jobs $!"
		continue
	fi
	if [ "$language" = groups ]; then
		OARLOCK_RELEASED_GROUPS=1 "${GO:-go}" test -vet=off -count=1 ./cmd/oarlock -run TestReleaseWithSeveralGroupsIsUpgraded &
		jobs="$jobs $!"
		continue
	fi
	for release in $releases; do
		log=$work/$language-$release.log
		if (assemble "$release" "$language" && cd "$tree" && "test_$language" "$release") >"$log" 2>&1; then
			echo "ok     $language examples of $release $(grep 'skipped' "$log" | paste -sd ';' -)"
		else
			show_failure "$log"
			echo "FAILED $language examples of $release"
			exit 1
		fi
	done &
	jobs="$jobs $!"
done
failed=0
for job in $jobs; do wait "$job" || failed=1; done
exit "$failed"
