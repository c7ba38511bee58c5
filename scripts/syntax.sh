#!/bin/sh
# Checks the syntax of the Python, shell, C and C++ files whose names it reads from standard input. It runs none of them.
cd "$(dirname "$0")/.." || exit 1

python_syntax() { "${PYTHON:-python3}" -c 'import sys; compile(open(sys.argv[1], "rb").read(), sys.argv[1], "exec")' "$1"; }

c_syntax() { # c_syntax FILE COMPILER FLAG...
	source=$1
	shift
	command -v "$1" >/dev/null 2>&1 || { echo "skipped: $source: there is no $1"; return; }
	errors=$(LC_ALL=C "$@" -fsyntax-only -w '-DSOURCE_DIR=""' -Ibindings/c/include -Ibindings/cpp/include "$source" 2>&1) && return
	case $source:$errors in
	examples/*"fatal error: "*": No such file"*) echo "skipped: $source: it needs a header that is not installed" ;;
	*) printf '%s\n' "$errors" && return 1 ;;
	esac
}

script_syntax() {
	case $1:$(head -n 1 "$1" | tr -d '\000') in
	*:'#!'*/sh | *:*shell=sh) sh -n "$1" ;;
	*:'#!'*bash | *.sh:*) bash -n "$1" ;;
	esac
}

failed=0
while IFS= read -r file; do
	[ -f "$file" ] || continue
	case $file in
	capi/*.[ch] | bindings/cpp/tests/*.hpp) ;; # They do not compile alone. The builds of the library and the C++ tests check them.
	*.py | *.pyi) python_syntax "$file" ;;
	*.c | *.h) c_syntax "$file" gcc -x c ;;
	*.cpp | *.hpp) c_syntax "$file" g++ -x c++ -std=c++17 ;;
	*) script_syntax "$file" ;;
	esac || failed=1
done
exit "$failed"
