#!/bin/sh
# Lints the Python, shell, C, C++ and workflow files that were added after release 0.5.0, or the files given as arguments. Older
# files are exempt, also after a move. A linter is installed in build/ when a file first needs it.
cd "$(dirname "$0")/.." || exit 1
. scripts/provide.sh
exempt=db27038b
failed=0
python_files=
package_files= # Those of the Python package import each other, so one run of mypy checks them all.

if [ $# -gt 0 ]; then
	files=$(printf '%s\n' "$@")
elif [ ! -e .git ]; then
	echo "skipped: the linters for Python, shell and C: only a git clone shows which files are new"
	exit 0
else
	if ! git merge-base --is-ancestor "$exempt" HEAD 2>/dev/null; then
		echo "skipped: the linters for Python, shell and C, on the files of this history's first commit (git fetch --unshallow)"
		exempt=$(git rev-list --first-parent --max-parents=0 HEAD) || exit 1
	fi
	files=$(sh scripts/added.sh "$exempt") || exit 1
fi

lint_python() {
	sh scripts/python.sh venv || return 1
	result=0
	build/venv/bin/ruff check -q --no-cache --config bindings/python/pyproject.toml "$@" || result=1
	for file; do check_types "$file" || result=1; done
	return "$result"
}

# Tests are not type-checked, because their older helpers have no types.
check_types() {
	case /$1 in
	*/tests/* | */test_*.py | */testdata/* | /internal/compat/*) ;;
	/bindings/python/oarlock/*) package_files="$package_files $1" ;;
	*) run_mypy "$1" ;;
	esac
}

run_mypy() {
	MYPYPATH=bindings/python build/venv/bin/mypy --config-file bindings/python/pyproject.toml --cache-dir build/venv/mypy-new \
		--follow-imports=silent --no-error-summary "$@"
}

lint_shell() (provide shellcheck 0.11.0 && shellcheck --external-sources "$1")

lint_workflow() (provide actionlint 1.7.12 && actionlint "$1")

# Only findings in the file itself count, because it may include older headers.
lint_c() (
	provide cppcheck 2.20.1 || exit 1
	case $1 in *pp) language=c++ ;; *) language=c ;; esac
	found=$(cppcheck -q --language="$language" --enable=warning,performance,portability --library=posix --inline-suppr \
		--template='{file}:{line}: {message} [{id}]' -Ibindings/c/include -Ibindings/cpp/include "$1" 2>&1) ||
		{ printf '%s\n' "$found" && exit 1; }
	! printf '%s\n' "$found" | grep -F -e "${1#./}:" -e '[syntaxError]' -e '[unknownMacro]'
)

while IFS= read -r file <&3; do
	case $file in
	"") ;;
	*.py | *.pyi) python_files="$python_files $file" ;;
	*.c | *.h | *.cpp | *.hpp) lint_c "$file" ;;
	.github/workflows/*) lint_workflow "$file" ;;
	*.sh) lint_shell "$file" ;;
	*) if head -n 1 "$file" | grep -Eq '^#!.*[/ ](ba)?sh( |$)'; then lint_shell "$file"; fi ;;
	esac || failed=1
done 3<<END
$files
END
# shellcheck disable=SC2086
[ -z "$python_files" ] || lint_python $python_files || failed=1
# shellcheck disable=SC2086
[ -z "$package_files" ] || run_mypy $package_files || failed=1
exit "$failed"
