#!/bin/sh
# Installs the wheel in a fresh environment for each Python version, outside the repository, and runs the example of
# bindings/python/README.md there: it starts three servers, kills the leader, and checks the counter.
# `sh scripts/wheel-test.sh 3.9 3.13` tests only these versions. 3.14t is Python 3.14 without the GIL.
# A Python is taken from PATH or, if there is micromamba, from conda-forge.
# `sh scripts/wheel-test.sh arm64` tries the wheel for arm64 under emulation.
cd "$(dirname "$0")/.." || exit 1
versions=${*:-3.9 3.10 3.11 3.12 3.13 3.14 3.14t 3.15}
suffix=
[ "$versions" = arm64 ] && suffix=-arm64
pythons=$PWD/build/pythons # Interpreters from conda-forge are kept here for the next run.
work=$(mktemp -d) || exit 1
trap 'kill -9 $(cat "$work"/*/pid.* 2>/dev/null) 2>/dev/null; wait 2>/dev/null; rm -rf "$work"' EXIT
fail() { printf 'FAILED: %s\n' "$*" >&2; exit 1; }

wheel=$(sh scripts/wheel.sh "build/lib$suffix" "build/bin$suffix" "$work") || fail "no wheel"
printf '%s\n' "${wheel##*/}"
# The README's timeout of ten seconds is too short for a busy test machine.
awk '/^```python$/ { on = 1; next } /^```$/ && on { exit } on' bindings/python/README.md | sed 's/timeout=10/timeout=60/' >"$work/counter.py"

python_of() { # python_of VERSION: prints the path of an interpreter that can create virtual environments
	if "python$1" -c 'import ensurepip, venv' 2>/dev/null; then
		"python$1" -c 'import sys; print(sys.executable)'
		return
	fi
	found=$pythons/$1/bin/python
	if [ ! -x "$found" ]; then
		command -v micromamba >/dev/null || fail "no Python $1: install it, or micromamba, which gets it from conda-forge"
		case $1 in *t) package=python-freethreading=${1%t} ;; *) package=python=$1 ;; esac
		micromamba create -y -q -p "$pythons/$1" -c conda-forge "$package" >"$work/micromamba.log" 2>&1 || {
			cat "$work/micromamba.log" >&2
			fail "micromamba cannot install Python $1"
		}
	fi
	printf '%s\n' "$found"
}

add() { # add EXPECTED: increments the counter and checks its new value
	got=$("$python" counter.py add 1) || fail "Python $version: add"
	[ "$got" = "$1" ] || fail "Python $version: the counter is $got, not $1"
}

install_native() {
	interpreter=$(python_of "$version") || exit 1
	"$interpreter" -m venv "$folder" || fail "Python $version: venv"
	python=$folder/bin/python
	oarlock() { "$folder/bin/oarlock" "$@"; }
	"$python" -m pip install -q --disable-pip-version-check "$wheel"
}

# venv does not work under emulation, because the emulated Python cannot start itself. It runs the native environment's
# pip instead, which then accepts only wheels for arm64.
install_emulated() {
	python=$PWD/scripts/python-arm64.sh
	oarlock() { qemu-aarch64 -L "$pythons/arm64" "$folder/oarlock/bin/oarlock" "$@"; }
	"$python" build/venv/lib/python*/site-packages/pip install -q --disable-pip-version-check --no-index --target "$folder" "$wheel"
}

try() { # try VERSION PORT
	version=$1
	folder=$work/$version
	if [ "$version" = arm64 ]; then install_emulated; else install_native; fi || fail "Python $version: pip install"
	sed "s/:7101/:$2/; s/:7102/:$(($2 + 1))/; s/:7103/:$(($2 + 2))/" "$work/counter.py" >"$folder/counter.py" && cd "$folder" || exit 1
	for id in 1 2 3; do
		"$python" counter.py "$id" 2>"out.$id" &
		echo $! >"pid.$id"
	done
	add 1
	oarlock member wait data/1/cluster.toml --timeout 60s >/dev/null || fail "Python $version: the oarlock command"
	leader=$("$python" -c 'import oarlock
with oarlock.Client("data/1/cluster.toml") as client: print(client.status(60)["groups"][0]["leader"])') || fail "Python $version: status"
	kill -9 "$(cat "pid.$leader")" || fail "Python $version: server $leader has ended before: $(cat "out.$leader")"
	add 2
	printf 'Python %s: ok (the leader was server %s)\n' "$("$python" -c 'import platform; print(platform.python_version(), "on", platform.machine())')" "$leader"
	kill -9 $(cat pid.*) 2>/dev/null
	cd "$work" || exit 1
}

unset OARLOCK_LIBRARY PYTHONPATH
port=${PORT:-4631}
for one in $versions; do
	(try "$one" "$port") || exit 1
	port=$((port + 3))
done
