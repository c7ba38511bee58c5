#!/bin/sh
# Type-checks and tests bindings/python with the library in build/lib. The script keeps a virtual environment in
# build/venv, and rebuilds it when the interpreter or the tool versions change. PYTHON selects the interpreter (3.9 or
# later). Most tests wait for processes or elections, so TEST_JOBS workers (at most 8) run them in parallel;
# 0 runs them in one process.
#
#   sh scripts/python.sh [PYTEST-FLAG...]          everything
#   sh scripts/python.sh short|slow|builds [TEST]  one part of scripts/test.sh, or only one of its tests
#   sh scripts/python.sh static [TEST]             the part of scripts/check.sh, which needs no library
#   sh scripts/python.sh generate                  writes the ctypes declarations, after a change to oarlock.h
#   sh scripts/python.sh venv [short]              only creates the environment, or what the short part needs of it
cd "$(dirname "$0")/.." || exit 1
python=${PYTHON:-python3}
library=$PWD/build/lib/liboarlock.so.1
venv=$PWD/build/venv
# oarlock itself needs none of these packages. Most have the last version for Python 3.9, but no version of pydantic has wheels
# for all Pythons.
for_short="pytest==8.4.2 pytest-xdist==3.8.0 attrs==26.1.0"
for_short="$for_short pydantic==2.12.5;python_version<'3.15' pydantic==2.14.3;python_version>='3.15'"
wanted="hypothesis==6.141.1 mypy==1.18.2 setuptools==80.9.0 gunicorn==23.0.0 fastapi==0.128.0 uvicorn==0.39.0 httpx==0.28.1"
wanted="$wanted ruff==0.17.5" # only for scripts/lint.sh
wanted="$wanted pycparser==2.23" # only for scripts/python_header.py
wanted="$wanted griffe==1.14.0" # only for scripts/docs.sh
wanted="$wanted pysyncobj==0.3.17" # only for bench/bindings
missing=0

need() { # need WHAT HOW
	printf 'missing: %s. %s\n' "$1" "$2" >&2
	missing=1
}

command -v "$python" >/dev/null 2>&1 || need "$python" "Debian: apt install python3 python3-venv; or set PYTHON"
command -v gcc >/dev/null 2>&1 || need gcc "A test compiles the header. Debian: apt install gcc"
if [ "$1" != venv ] && [ "$1" != static ] && [ "$1" != generate ]; then
	[ -f "$library" ] || need "$library" "make lib"
	[ -f build/bin/oarlock ] || need build/bin/oarlock "make lib"
fi
[ "$missing" -eq 0 ] || exit 1
"$python" -c 'import sys; sys.exit(sys.version_info < (3, 9))' || { need "Python 3.9 or later" "$python is $("$python" -V)"; exit 1; }
"$python" -c 'import venv, ensurepip' 2>/dev/null || { need "Python's venv" "Debian: apt install python3-venv"; exit 1; }

install() { # install PACKAGES
	# shellcheck disable=SC2086
	"$venv/bin/pip" install -q --no-compile --disable-pip-version-check $1 || { need "$1" "pip could not install them: see above"; exit 1; }
}

stamp="$("$python" -c 'import sys; print(sys.executable, sys.version)') $for_short $wanted"
if [ "$(cat "$venv/made-from" 2>/dev/null)" != "$stamp" ]; then
	rm -rf "$venv"
	"$python" -m venv "$venv" || exit 1
	install "$for_short"
	printf '%s\n' "$stamp" >"$venv/made-from"
fi
if [ "$1" != short ] && [ "$*" != "venv short" ] && [ ! -f "$venv/complete" ]; then
	install "$wanted"
	: >"$venv/complete"
fi

[ "$1" = venv ] && exit 0
[ "$1" = generate ] && exec "$venv/bin/python" scripts/python_header.py

# The tests start a hundred interpreters, and without cached bytecode each would compile all its imports. The caches of
# bytecode and types are kept outside the source tree.
unset PYTHONDONTWRITEBYTECODE
export PYTHONPYCACHEPREFIX="$venv/bytecode" HYPOTHESIS_STORAGE_DIRECTORY="$venv/hypothesis"
export OARLOCK_LIBRARY="$library" PYTHONPATH="$PWD/bindings/python" MYPYPATH="$PWD/bindings/python"
# One run of mypy checks for one version of Python, and the example with SQLite needs 3.11.
types() {
	cd bindings/python && "$venv/bin/mypy" --cache-dir "$venv/mypy" oarlock tests/test_typed.py \
		../../examples/python-jobs/jobs.py ../../examples/python-broken/raffles.py ../../examples/languages/stock.py &&
		"$venv/bin/mypy" --cache-dir "$venv/mypy" --python-version 3.11 ../../examples/python-sqlite/sql.py
}

# The short part has what the README shows: classes, tables, raw machines, nodes and calls. Any other file belongs to the slow part.
short_files='aio|arguments|atomic|backup|calls|config|errors|library|machine|members|node|reads|replicated|secret|snapshots|table|table_indexes'
short_files="/test_($short_files).py"
# These only read the source and the C header.
static_files='/test_(abi|imports).py'
# These test the wheel and the code in the documents.
build_files='/test_(documents|project_readme|wheel).py'
files() { (cd bindings/python && printf '%s\n' tests/test_*.py | grep -E "$@"); }
examples="../../examples/python-jobs ../../examples/python-broken ../../examples/python-sqlite"

part='' jobs=4
case $1 in short | slow | builds | static) part=$1 && shift ;; esac
case $part in
short) tests=$(files "$short_files") jobs=2 ;; # Each worker imports all files, which costs as much as a fifth of the tests.
static) tests=$(files "$static_files") jobs=0 ;;
slow)
	tests=$(files -v "$short_files|$static_files|$build_files")
	export OARLOCK_PYTHON_SEEDS="${OARLOCK_PYTHON_SEEDS:-2}" # The part builds repeats these searches in full.
	;;
builds) tests="$(files "$build_files") $(cd bindings/python && grep -l OARLOCK_PYTHON_SEEDS tests/test_*.py) $examples" ;;
*) tests="tests $examples" ;;
esac
failed=0
if [ -n "$part" ] && [ $# -gt 0 ]; then
	tests=
elif [ "${part:-static}" = static ]; then
	(types) || failed=1
fi
cd bindings/python || exit 1
# shellcheck disable=SC2086
"$venv/bin/python" -m pytest -q -p no:cacheprovider -n "${TEST_JOBS:-$jobs}" --dist worksteal $tests "$@" || failed=1
exit "$failed"
