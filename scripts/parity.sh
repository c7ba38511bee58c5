#!/bin/sh
# Runs the same scenarios on Go, C and Python servers (bindings/parity), with the library in build/lib. Arguments are
# passed to `go test`. GO is the go command, and PYTHON is the interpreter.
cd "$(dirname "$0")/.." || exit 1
. scripts/toolchain.sh
export OARLOCK_LIBRARY="$PWD/build/lib/liboarlock.so.1"
[ -f "$OARLOCK_LIBRARY" ] || { echo "missing: $OARLOCK_LIBRARY. Run make lib" >&2; exit 1; }
# A version manager's wrapper script can take longer to start than the interpreter, so it runs only once.
PYTHON=$("${PYTHON:-python3}" -c 'import sys; print(sys.executable)') || exit 1
export PYTHON
# Without cached bytecode, each Python member would compile all its imports.
unset PYTHONDONTWRITEBYTECODE
export PYTHONPYCACHEPREFIX="$PWD/build/bytecode"
# The scenarios mostly wait for elections, so more of them run at once than there are processors.
exec "${GO:-go}" test ./bindings/parity -vet=off -count=1 -parallel 6 "$@"
