#!/bin/sh
# Divides the given number of seconds among the fuzz targets. A failing input is written to the package's testdata/fuzz.
# Commit that file with the fix, so that it becomes a regression test.
. scripts/phases.sh

# hunt fuzzes one target. Before Go 1.27, the fuzzer sometimes reports its own deadline as a failure
# (go.dev/issue/75804), and hunt ignores that report. A real finding names the file that holds the input.
hunt() { # hunt PACKAGE TARGET
	said=$("$GO" test -run '^$' -fuzz "^$2\$" -fuzztime "${each}s" "$1" 2>&1)
	status=$?
	printf '%s\n' "$said"
	[ "$status" -eq 0 ] && return
	printf '%s\n' "$said" | grep -q '^ *context deadline exceeded$' &&
		! printf '%s\n' "$said" | grep -q -i -e 'failing input' -e 'panic:' -e '_test.go:'
}

targets=$(git grep --untracked -o '^func Fuzz[A-Za-z0-9_]*' -- '*_test.go') || exit 1
targets=$(echo "$targets" | sed 's/func //')
count=$(echo "$targets" | wc -l)
each=$((($1 + count - 1) / count))
echo "oarlock: fuzzing for ${each}s per target"
echo
for target in $targets; do
	package=$(dirname "${target%:*}")
	again="go test ./$package -run ${target#*:}"
	phase "$package: ${target#*:}" hunt "./$package" "${target#*:}" || finish
done
finish
