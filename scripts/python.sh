#!/bin/sh
# Type-checks and tests bindings/python with the library in build/lib. The script keeps a virtual environment in
# build/venv, and rebuilds it when the interpreter or the tool versions change. PYTHON selects the interpreter (3.9 or
# later). Most tests wait for processes or elections, so TEST_JOBS workers (default 4, at most 8) run them in parallel;
# 0 runs them in one process.
#
#   sh scripts/python.sh [PYTEST-FLAG...]          everything
#   sh scripts/python.sh short|slow|builds [TEST]  one part of scripts/test.sh, or only one of its tests
#   sh scripts/python.sh venv                      only creates the environment
cd "$(dirname "$0")/.." || exit 1
python=${PYTHON:-python3}
library=$PWD/build/lib/liboarlock.so.1
venv=$PWD/build/venv
wanted="pytest==8.4.2 pytest-xdist==3.8.0 hypothesis==6.141.1 mypy==1.18.2 setuptools==80.9.0 gunicorn==23.0.0" # the last versions for Python 3.9
wanted="$wanted fastapi==0.128.0 uvicorn==0.39.0 httpx==0.28.1" # only for tests and examples: oarlock does not need them
# No version of pydantic has wheels for all Pythons.
wanted="$wanted pydantic==2.12.5;python_version<'3.15' pydantic==2.14.3;python_version>='3.15'"
wanted="$wanted attrs==26.1.0" # only for tests
wanted="$wanted ruff==0.17.5" # only for scripts/lint.sh
wanted="$wanted griffe==1.14.0" # only for scripts/docs.sh
wanted="$wanted pysyncobj==0.3.17" # only for bench/bindings
missing=0

need() { # need WHAT HOW
	printf 'missing: %s. %s\n' "$1" "$2" >&2
	missing=1
}

command -v "$python" >/dev/null 2>&1 || need "$python" "Debian: apt install python3 python3-venv; or set PYTHON"
command -v gcc >/dev/null 2>&1 || need gcc "A test compiles the header. Debian: apt install gcc"
[ "$1" = venv ] || [ -f "$library" ] || need "$library" "make lib"
[ "$1" = venv ] || [ -f build/bin/oarlock ] || need build/bin/oarlock "make lib"
[ "$missing" -eq 0 ] || exit 1
"$python" -c 'import sys; sys.exit(sys.version_info < (3, 9))' || { need "Python 3.9 or later" "$python is $("$python" -V)"; exit 1; }
"$python" -c 'import venv, ensurepip' 2>/dev/null || { need "Python's venv" "Debian: apt install python3-venv"; exit 1; }

stamp="$("$python" -c 'import sys; print(sys.executable, sys.version)') $wanted"
if [ "$(cat "$venv/made-from" 2>/dev/null)" != "$stamp" ]; then
	rm -rf "$venv"
	"$python" -m venv "$venv" || exit 1
	# shellcheck disable=SC2086
	"$venv/bin/pip" install -q --no-compile --disable-pip-version-check $wanted || { need "$wanted" "pip could not install them: see above"; exit 1; }
	printf '%s\n' "$stamp" >"$venv/made-from"
fi

[ "$1" = venv ] && exit 0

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

# These files need most of the processor time, so the short part leaves them out.
slow_files='checks|collections|collections_interrupts|dropped_data|durable|faulty_logs|faulty_releases|host|levels|lifecycle|member_list|moving_in|mypy_plugin|pod|production|rebuilt_locals|released_levels|settings_file|shards|shortcuts|state_text|stops|table_early_writes|table_releases|table_servers|table_transactions|web_workers'
slow_files="/test_($slow_files|replicated_(activation|attrs|calls|changing_queries|clusters|edits|errors|generated|habits|inactive|loose|loose_edits|mistakes|objects|ordinary|outside|plain|properties|pydantic|query_versions|released|restores|types|varying|widening)).py"
# These test the wheel and the code in the documents.
build_files='/test_(documents|project_readme|wheel).py'
files() { (cd bindings/python && printf '%s\n' tests/test_*.py | grep -E "$@"); }
examples="../../examples/python-jobs ../../examples/python-broken ../../examples/python-sqlite"

part=
case $1 in short | slow | builds) part=$1 && shift ;; esac
case $part in
short) tests=$(files -v "$slow_files|$build_files") ;;
slow) tests=$(files "$slow_files") ;;
builds) tests="$(files "$build_files") $examples" ;;
*) tests="tests $examples" ;;
esac
failed=0
if [ -n "$part" ] && [ $# -gt 0 ]; then
	tests=
elif [ "${part:-slow}" = slow ]; then
	(types) || failed=1
fi
cd bindings/python || exit 1
# shellcheck disable=SC2086
"$venv/bin/python" -m pytest -q -p no:cacheprovider -n "${TEST_JOBS:-4}" --dist worksteal $tests "$@" || failed=1
exit "$failed"
