# `make` without a target prints the lines that begin with "##". CI uses the same targets as developers.
#
## oarlock: a replicated log that applications plug into
##
## make demo     run three real servers, kill the leader, and check that no write is lost
##               more: demo-grow demo-restart demo-recover demo-shards demo-upgrade
## make build    build the oarlock command in bin/
## make lib      build liboarlock (for C and Python) in build/lib/, and the command in build/bin/
## make install  install the files built by `make lib` under PREFIX (/usr/local)
## make wheel    build the Python wheel for this platform in dist/; wheel-arm64 cross-compiles it
## make docs     build the manual as a site with search and references, in build/site/
## make clean    remove bin/, build/ and dist/
##
## make quick    run the checks and short tests that your changes since main (or BASE) affect
## make check    check formatting, imports and documents, and run vet and the linters
## make test     run the main tests of Go, C and Python, with real processes (at most 6 minutes)
## make test-all run all tests; parts: test-race test-slow test-builds test-c test-python test-parity
##               not included: test-s3 test-wheel test-arm64 test-kubernetes test-systemd test-wine
## make long     test the whole product with RUNS (50) new seeds; SEED=n repeats one. Other tests:
##    RUN=bugs sim shards torture random edits seals tables python python-bugs bindings soak fuzz race
## make sim      simulate RUNS (1000) clusters, starting at seed FROM (random)
## make torture  test each log with disk faults: RUNS (2000) histories, starting at FROM
## make mutants  check that tests find each planted bug; ONLY=pattern selects, FROM=n uses new seeds
## make bench    compare with etcd and other libraries (45 min); rewrites docs/reference/performance.md
##               ONLY='writes reads' or bench-bindings selects tables; bench-micro runs Go's benchmarks
## docs/dev/testing.md describes the tests and their variables.

GO ?= go
# Each recipe selects the toolchain itself, because `make install` must not run Go.
TESTED_GO = GO="$(GO)" && . scripts/toolchain.sh && $(GO)

# COUNT is how often `make bench-micro` repeats each benchmark (benchstat wants several).
COUNT  ?= 6
PREFIX ?= /usr/local
LIBDIR ?= $(PREFIX)/lib

.DEFAULT_GOAL := help
.PHONY: help tools bin/oarlock demo demo-grow demo-restart demo-recover demo-shards demo-upgrade test test-all test-race test-slow test-builds quick test-c test-python test-parity test-s3 test-wheel test-arm64 test-kubernetes test-systemd test-wine wheel wheel-arm64 check long sim torture mutants bench bench-bindings bench-micro build lib docs install clean

help:
	@sed -n 's/^## \{0,1\}//p' $(firstword $(MAKEFILE_LIST))

tools:
	@sh scripts/tools.sh

# The demos compile with the flags of the tests and the library, which then find most packages in Go's cache.
bin/oarlock: tools
	@echo "building oarlock (the first time this fetches and compiles what it needs: a minute or two)"
	@GO="$(GO)" && . scripts/flags.sh && "$$GO" build -o $@ ./cmd/oarlock

demo: bin/oarlock
	@bin/oarlock demo

demo-grow: bin/oarlock
	@bin/oarlock demo grow --strict

demo-restart: bin/oarlock
	@bin/oarlock demo restart --strict

demo-recover: bin/oarlock
	@bin/oarlock demo recover

demo-shards: bin/oarlock
	@bin/oarlock demo shards

demo-upgrade: lib
	@GO="$(GO)" && . scripts/flags.sh && sh examples/upgrade/run.sh go && sh examples/upgrade/run.sh python

test: tools
	@GO="$(GO)" sh scripts/test.sh short

test-all: tools
	@GO="$(GO)" sh scripts/test.sh all

test-race: tools
	@GO="$(GO)" sh scripts/test.sh race

test-slow: tools
	@GO="$(GO)" sh scripts/test.sh slow

test-builds: tools
	@GO="$(GO)" sh scripts/test.sh builds

quick: tools
	@GO="$(GO)" BASE="$(BASE)" sh scripts/quick.sh

test-c: lib
	@sh scripts/c.sh

test-python: lib
	@sh scripts/python.sh

test-parity: lib
	@GO="$(GO)" sh scripts/parity.sh

test-s3: tools
	@GO="$(GO)" sh scripts/s3.sh

test-wheel: lib
	@sh scripts/wheel-test.sh $(PYTHONS)

test-arm64: wheel-arm64
	@sh scripts/wheel-test.sh arm64

test-kubernetes: tools
	@GO="$(GO)" ONLY="$(ONLY)" bash scripts/deployment/kubernetes.sh

test-systemd: tools
	@GO="$(GO)" bash scripts/deployment/systemd.sh

test-wine: tools
	@GO="$(GO)" sh scripts/wine.sh

check: tools
	@GO="$(GO)" sh scripts/check.sh

long: tools
	@exec env GO="$(GO)" sh scripts/long.sh

sim torture: FROM := $(or $(FROM),$(shell echo $$(($$(od -An -N4 -tu4 /dev/urandom) * 100000 + 1))))
FRESH = $(if $(filter 0% -%,$(RUNS)),$(error RUNS must be a positive number))-count=1 -timeout 0 -v
SIM   = $(FRESH) -run TestNoSeedBreaksARule -sim.runs=$(or $(RUNS),1000) -sim.from=$(FROM)

sim: tools
	$(TESTED_GO) test ./sim/internal/engine $(SIM) $(SEED:%=-sim.seed=%)
	$(if $(SEED),,$(TESTED_GO) test ./sim/internal/shardsim $(SIM))

torture: RUNS ?= 2000
torture: tools
	$(TESTED_GO) test ./persistentlog/pebblelog ./persistentlog/seglog $(FRESH) -run TestRandomFaultsCauseNoSilentDataLoss -tortures=$(RUNS) -seed=$(FROM)
	$(TESTED_GO) test ./internal/node $(FRESH) -run TestSnapshotsOnDemandSurvivePowerCuts -powercuts=$$(($(RUNS) / 10)) -powercuts.seed=$(FROM)

# `go run` would not pass a signal on to the command.
mutants: tools
	@GO="$(GO)" && . scripts/flags.sh && "$$GO" build -o build/planted-bugs ./sim/mutants && \
		exec build/planted-bugs -go="$$GO" -overlay="$$overlay" -only="$(ONLY)" $(RUNS:%=-runs=%) $(FROM:%=-from=%) $(SAMPLE:%=-sample=%)

bench: lib
	@sh scripts/python.sh venv
	GO="$(GO)" sh scripts/bench.sh -write $(ONLY)

bench-bindings: ONLY = languages replicated queries
bench-bindings: bench

bench-micro: tools
	$(TESTED_GO) test -run '^$$' -bench . -benchmem -count $(COUNT) ./...

build: tools
	$(TESTED_GO) build -trimpath -o bin/oarlock ./cmd/oarlock

lib: tools
	@GO="$(GO)" sh scripts/lib.sh

docs: lib
	@sh scripts/docs.sh

wheel: tools
	@GO="$(GO)" sh scripts/lib.sh wheel
	@sh scripts/wheel.sh build/lib build/bin dist

wheel-arm64: tools
	@GO="$(GO)" sh scripts/lib.sh arm64
	@sh scripts/wheel.sh build/lib-arm64 build/bin-arm64 dist

# The root user often has no Go, so `make install` uses the files that `make lib` has already built.
built   := build/lib/liboarlock.so.1 build/lib/liboarlock.a build/lib/LICENSES build/lib/complete build/bin/oarlock
unbuilt := $(filter-out $(wildcard $(built)),$(built))

install: $(if $(unbuilt)$(filter lib,$(MAKECMDGOALS)),lib)
	@PREFIX="$(PREFIX)" LIBDIR="$(LIBDIR)" DESTDIR="$(DESTDIR)" sh scripts/install.sh

clean:
	rm -rf bin build dist
