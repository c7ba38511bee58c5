#!/bin/sh
# Runs the fuzz targets one after another. A failing input is written to the package's testdata/fuzz. Commit that file
# with the fix, so that it becomes a regression test.
. scripts/phases.sh

# hunt fuzzes one target. Before Go 1.27, the fuzzer sometimes reports its own deadline as a failure
# (go.dev/issue/75804), and hunt ignores that report. A real finding names the file that holds the input.
hunt() { # hunt PACKAGE TARGET
	said=$("$GO" test -run '^$' -fuzz "^$2\$" -fuzztime "$FUZZTIME" "$1" 2>&1)
	status=$?
	printf '%s\n' "$said"
	[ "$status" -eq 0 ] && return
	printf '%s\n' "$said" | grep -q '^ *context deadline exceeded$' &&
		! printf '%s\n' "$said" | grep -q -i -e 'failing input' -e 'panic:' -e '_test.go:'
}

echo "oarlock: make fuzz ($FUZZTIME each)"
echo
# A package that does not compile must fail the run, instead of appearing to have no targets.
listing=$("$GO" list ./...) || exit 1
found=0
for package in $listing; do
	targets=$("$GO" test -list '^Fuzz' "$package") || {
		printf '%s\n' "$targets" >&2
		exit 1
	}
	for target in $(printf '%s\n' "$targets" | grep '^Fuzz'); do
		found=1
		phase "${package#github.com/oarlock/oarlock/}: $target" hunt "$package" "$target"
	done
done
[ "$found" -eq 1 ] || {
	echo "there is no fuzz target" >&2
	exit 1
}
finish
