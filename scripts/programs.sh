#!/bin/sh
# Runs the programs in internal/compat/programs. GO is the go command.
#   sh scripts/programs.sh             the shell and Python programs, on the current code. Needs `make lib`
#   sh scripts/programs.sh VERSION...  all programs of these releases, each on its own release
cd "$(dirname "$0")/.." || exit 1
. scripts/toolchain.sh
go=${GO:-go} programs=$PWD/internal/compat/programs
work=$(mktemp -d) || exit 1
trap 'rm -rf "$work"' EXIT

exists() { [ -e "$1" ]; }

# run_scripts ROOT PREFIX runs the shell and Python programs whose names begin with PREFIX, each in an empty directory, with
# the command, the library and the Python package of the tree ROOT.
run_scripts() {
	failed=0
	for program in "$programs/$2"*.sh "$programs/$2"*.py; do
		exists "$program" || continue
		case $program in
		*.sh) interpreter="sh -eu" ;;
		*.py) interpreter="${PYTHON:-python3} -B" ;;
		esac
		# shellcheck disable=SC2086
		if (cd "$(mktemp -d "$work/run.XXXXXX")" && PATH=$1/build/bin:$PATH PYTHONPATH=$1/bindings/python \
			OARLOCK_LIBRARY=$1/build/lib/liboarlock.so.1 timeout 300 $interpreter "$program") >"$work/log" 2>&1; then
			echo "ok     ${program##*/}"
		else
			tail -n 40 "$work/log"
			echo "FAILED ${program##*/}"
			failed=1
		fi
	done
	return "$failed"
}

# prove VERSION builds only those parts of the release that its programs need.
prove() {
	tree=$work/$1
	sh scripts/checkout.sh "$1" "$tree" || return 1
	if exists "$programs/$1"-*_test.go; then
		mkdir "$tree/programs" && cp "$programs/helpers_test.go" "$programs/$1"-*_test.go "$tree/programs" || return 1
		"$go" -C "$tree" test -vet=off ./programs || return 1
	fi
	! exists "$programs/$1"-*.sh || "$go" -C "$tree" build -o build/bin/oarlock ./cmd/oarlock || return 1
	! exists "$programs/$1"-*.py || "$go" -C "$tree" build -buildmode=c-shared -o build/lib/liboarlock.so.1 ./capi || return 1
	run_scripts "$tree" "$1-"
}

if [ $# -eq 0 ]; then
	[ -f build/lib/liboarlock.so.1 ] && [ -f build/bin/oarlock ] || { echo "missing: the library or the command in build/. Run make lib"; exit 1; }
	exists "$programs"/*.sh && exists "$programs"/*.py || { echo "no programs in $programs"; exit 1; }
	run_scripts "$PWD" ""
	exit
fi
for version; do
	prove "$version" || exit 1
done
