#!/bin/sh
# Runs the checks for a commit: syntax, formatting, vet, the repository's rules, the short tests of the changed Go packages and
# their dependents, and those of each other language that has changed.
# With warm caches, one language takes less than two minutes. BASE is the commit to compare with. The default is
# the point where the branch left main or, on main, the last commit.
. scripts/phases.sh
. scripts/flags.sh

# since prints the commit that the change is compared with.
since() {
	if [ -n "$BASE" ]; then
		git rev-parse --verify --quiet "$BASE^{commit}"
		return
	fi
	for main in origin/main main; do
		fork=$(git merge-base HEAD "$main" 2>/dev/null) || continue
		[ "$fork" = "$(git rev-parse HEAD)" ] || { echo "$fork" && return; }
	done
	[ -n "$(git status --porcelain)" ] || fork=$(git rev-parse --verify --quiet HEAD~1) # nothing else changed
	echo "${fork:-$(git rev-parse HEAD)}"
}

base=$(since)
[ -n "$base" ] || {
	echo "make quick: there is no commit ${BASE:-HEAD} to compare with; name one: make quick BASE=main" >&2
	exit 1
}
changed=$({ git diff --name-only "$base" && git ls-files --others --exclude-standard; } | sort -u)
# The planted bugs in sim/mutants are patches, which must still apply after the code has changed.
grep -h '^--- ' sim/mutants/*/*.patch | cut -c 5- | grep -q -x -F "$changed" && changed="$changed
sim/mutants/bugs"

# affected lists the tested packages that have a changed file, and those whose code or tests depend on one of them. A file in a folder
# that is no package, such as testdata, belongs to the package above it.
affected() {
	"$GO" list -f '{{.Dir}} {{.ImportPath}}' ./... >"$logs/folders" &&
		"$GO" list -test -f '{{if .ForTest}}{{else}}{{.ImportPath}} {{join .Deps " "}}{{end}}' ./... >"$logs/packages" || return 1
	printf '%s\n' "$changed" | awk -v root="$PWD" '
		FILENAME == ARGV[1] { package[$1] = $2; next }
		FILENAME == ARGV[2] { if (sub(/\.test$/, "", $1)) needs[$1] = " " $0 " "; next }
		/^go\.(mod|sum)$/ { all = 1 }
		!/\.md$/ {
			for (at = root "/" $0; at != root && !(at in package);) sub(/\/[^\/]*$/, "", at)
			if (at != root || /^[^\/]*\.go$/) changed[package[at]] = 1
		}
		END {
			for (p in needs) {
				hit = all || p in changed
				if (p !~ /\/cmd\//) # a command needs nearly everything, and is slow to build
					for (c in changed) hit = hit || index(needs[p], " " c " ")
				if (hit) print p
			}
		}' "$logs/folders" "$logs/packages" - | grep -v '/test/rules$' | sort >"$logs/affected"
}

# Many tests wait for timers, so more packages run at once than two cores would allow by default.
short_tests() {
	# shellcheck disable=SC2046
	[ ! -s "$logs/affected" ] || GOGC=400 "$GO" test -short -vet=off -p 4 -timeout 5m $(cat "$logs/affected")
}

touches() { printf '%s\n' "$changed" | grep -v '\.md$' | grep -Eq "^($1)/"; }

syntax() { printf '%s\n' "$changed" | sh scripts/syntax.sh; }

# The C++ wrapper and the Python package use the C interface, so a change of that tests them too.
bindings() {
	c='capi|bindings/c'
	touches "$c|bindings/cpp|bindings/python" || return 0
	phase "library: liboarlock" sh scripts/lib.sh wheel || return
	! touches "$c" || phase "C: the short tests" sh scripts/c.sh short
	! touches "$c|bindings/cpp" || phase "C++: the tests" sh scripts/c.sh cpp
	! touches "$c|bindings/python" || phase "Python: the short tests" sh scripts/python.sh short
	! touches "$c|bindings/python" || phase "types, imports and declarations of Python" sh scripts/python.sh static
}

again="make quick"
echo "oarlock: make quick (changes since $(git log -1 --format='%h %s' "$base"))"
echo
phase "syntax: changed files in Python, shell, C and C++" syntax || finish
phase "format: gofmt would change nothing" formatted
phase "rules: imports, sizes, documents" "$GO" test -short -vet=off ./test/rules
begin vet nice -n 19 env GOGC=400 "$GO" vet ./...
affected || exit 1
phase "tests: short ones of $(wc -l <"$logs/affected" | tr -d ' ') packages that the change touches" short_tests
bindings
await vet vet
finish
