#!/bin/sh
# Builds the site of the manual in build/site, and checks its links and references. Needs `make lib`.
#
#   sh scripts/docs.sh [test]   with "test", it also tests that the checks can fail
cd "$(dirname "$0")/.." || exit 1
. scripts/provide.sh

if [ ! -x build/bin/oarlock ] || [ ! -f build/lib/liboarlock.so.1 ]; then
	echo "missing: the library or the command in build/. Run make lib" >&2
	exit 1
fi
provide mdbook 0.5.2 && sh scripts/python.sh venv || exit 1

unset PYTHONDONTWRITEBYTECODE
export PYTHONPYCACHEPREFIX="$PWD/build/venv/bytecode" PYTHONPATH="$PWD/bindings/python" PYTHONUTF8=1
python=build/venv/bin/python

rm -rf build/book build/site
"$python" scripts/docs/book.py build/book || exit 1
# mdBook only warns if it drops text, such as a <NAME> that it takes for HTML. Its search module warns about a large index.
if ! warnings=$(MDBOOK_LOG=warn,mdbook_html::html_handlebars::search=error mdbook build build/book 2>&1) || [ -n "$warnings" ]; then
	printf '%s\n' "$warnings" >&2
	exit 1
fi
"$python" scripts/docs/check.py build/site || exit 1
[ "$1" != test ] || "$python" -m pytest -q -p no:cacheprovider -p no:hypothesispytest scripts/docs || exit 1
echo "open build/site/index.html in a browser"
