#!/bin/sh
# Runs the static checks, and changes no files. With warm caches, it takes less than a minute.
. scripts/phases.sh
. scripts/flags.sh

tidy() {
	for module in . bench hashicorp internal/compat/aliasdiff; do
		"$GO" -C "$module" mod tidy -diff || return
	done
}

# shellcheck disable=SC2086
lint_module() { (cd "$1" && $LINT run ./...); }

again="make check"
echo "oarlock: make check"
echo
phase "format: gofmt would change nothing" formatted
phase "modules: go.mod names what is imported, and no more" tidy
phase "vet" "$GO" vet ./...
phase "vet: the benchmark module" "$GO" -C bench vet ./...
phase "vet: the module for hashicorp/raft" "$GO" -C hashicorp vet ./...
phase "rules: imports, sizes, statements, documents" "$GO" test -short -vet=off ./test/rules
# shellcheck disable=SC2086
phase "programs: the Go API of each release is still there" env GO="$GO" sh scripts/compatible.sh
phase "linters: .golangci.yml" $LINT run ./...
phase "linters: the module for hashicorp/raft" lint_module hashicorp
phase "linters: the module that compares aliases" lint_module internal/compat/aliasdiff
finish
