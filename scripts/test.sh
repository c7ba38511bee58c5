#!/bin/sh
# Runs the tests; scripts/check.sh runs the static checks. The arguments are "short" (make test), "slow" (make test-slow) and
# "builds" (make test-builds). No test is in two parts, except in a longer form or another build. scripts/test-phase.sh has the phases.
#
# The script works in a clean clone, and needs neither root nor any network except the package proxies. The short part must
# take at most 8 minutes on two cores with empty caches, so if one of its phases grows, another must shrink.
. scripts/phases.sh
. scripts/toolchain.sh

run() { phase "$2" sh scripts/test-phase.sh "$1"; }
# The phases in the background use the processors while the others wait for timers.
start() { begin "$1" sh scripts/test-phase.sh "$1"; }

short() {
	start venv
	run build "build: the main packages"
	start packages
	run library "library: liboarlock"
	await venv "Python: the tools of its tests"
	run command "the command, with clusters of real processes"
	run python "Python: the package"
	run c "C: the functions of the library"
	await packages "Go: the main packages (begun after the build)"
}

slow() {
	start deploy
	run whole-library "library: archive and address sanitizer"
	start slow-command
	run slow-packages "Go: slow tests and longer random runs"
	run outer-packages "Go: optional parts, examples, test tools, rules"
	run modules "Go: the other modules"
	await slow-command "the command: slow tests (begun earlier)"
	await deploy "deploy: alerts and units, checked by their own tools" # It also installs the tools of Python's tests.
	start world
	start slow-python
	run slow-c "C and C++: header, sanitizers, examples, installation"
	run parity "parity: the same scenarios in Go, C and Python"
	await slow-python "Python: types, slow tests, the wheel (begun with C)"
	run releases "releases: their programs, unchanged, with this code"
	run docs "manual: the site, its links and its references"
	await world "the whole product, in virtual time (begun with C)"
}

# Each of these phases compiles the product again, with other flags or in another place.
builds() {
	run build "build: the main packages"
	run race "race: what has goroutines, under the race detector"
	run portable "portable: the code for macOS, by a build tag"
	run bench "Go: the module of the benchmark"
	run readme "README: its commands, outside the checkout"
}

export OARLOCK_BUILT=1 # The phases that use the library begin after the phase that builds it.
echo "oarlock: $* tests ($("$GO" env GOVERSION), $(uname -sm))" | sed 's/short slow builds/all/'
echo
for part; do "$part"; done
finish
