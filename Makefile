# `make` without a target lists the targets. CI uses the same targets as developers.

GO   ?= go
LINT := $(GO) run github.com/golangci/golangci-lint/v2/cmd/golangci-lint@v2.15.0

# How long `make fuzz` spends on each target, and how often `make bench-micro` repeats (benchstat wants several).
FUZZTIME ?= 20s
COUNT    ?= 6
PREFIX   ?= /usr/local
LIBDIR   ?= $(PREFIX)/lib

# `make sim` and `make torture` run RUNS seeds, starting at FROM. Unless FROM is given, it is a new random number each
# time, because seeds that have passed before rarely find a bug. SEED selects a single seed and prints its trace.
RUNS ?= 1000
ifeq ($(origin FROM),undefined)
FROM := $(shell od -An -N4 -tu4 /dev/urandom | awk '{ printf "%.0f", $$1 * 100000 + 1 }')
endif
SEED ?= 0
# With QUIET=1, `make sim SEED=n` prints only the result.
QUIET ?=

# LONG is the duration of `make soak`. ONLY restricts the soak to the faults whose names contain its value.
LONG ?= 5m

# APP restricts `make drill` to one application: kv, model or python. LONG, SEED and ONLY work as for the soak.
APP ?=

# ONLY selects the known bugs for `make mutants`, as comma-separated shell patterns. PAGE is the page to rewrite.
ONLY ?=
PAGE ?=

# given expands to NAME=value if the user has set the variable, and to nothing if the variable has its default.
given = $(if $(filter file,$(origin $(1))),,"$(1)=$($(1))")

.DEFAULT_GOAL := help
.PHONY: help tools demo demo-grow demo-restart demo-recover demo-shards demo-upgrade soak drill drill-groups drill-shards drill-bugs drill-archive test quick test-c test-python test-parity test-s3 test-wheel test-arm64 test-kubernetes test-systemd wheel wheel-arm64 check race fuzz sim sim-shards torture mutants bench bench-bindings bench-micro build lib install clean

help: ## show this list; a value in parentheses after a VARIABLE is its default
	@echo "oarlock: a replicated log that applications plug into"
	@echo
	@awk 'BEGIN { FS = ":.*## " } /^[a-z0-9-]+:.*## / { printf "  make %-15s %s\n", $$1, $$2 }' $(firstword $(MAKEFILE_LIST))

tools:
	@sh scripts/tools.sh

demo: tools ## run three real servers, kill the leader, and check that no acknowledged write is lost
	@echo "building oarlock (the first time this fetches and compiles what it needs: a minute or two)"
	@$(GO) build -trimpath -o bin/oarlock ./cmd/oarlock
	@bin/oarlock demo

demo-grow: build ## grow a cluster from one server to five and shrink it to one again, under load
	@bin/oarlock demo grow --strict

demo-restart: build ## restart three servers one by one under load, and check that no call fails
	@bin/oarlock demo restart --strict

demo-recover: build ## lose two of three disks, then recover the data from the third disk and from a backup
	@bin/oarlock demo recover

demo-shards: build ## spread 256 shards over servers that join, fail and leave, under load
	@bin/oarlock demo shards

demo-upgrade: lib ## upgrade an application in Go and one in Python from version 1 to 2, under load
	@GO="$(GO)" sh examples/upgrade/run.sh go
	@GO="$(GO)" sh examples/upgrade/run.sh python

test: tools ## run all Go, C and Python tests, with race detector, sanitizers and cross-platform type checks
	@GO="$(GO)" sh scripts/test.sh

quick: tools ## run pre-commit checks and the short tests affected by changes since main or BASE (under 2 min)
	@GO="$(GO)" BASE="$(BASE)" sh scripts/quick.sh

test-c: lib ## test only the C interface: header, handles, servers, clients, sanitizers, installation
	@sh scripts/c.sh

test-python: lib ## type-check and test only the Python package
	@sh scripts/python.sh

test-parity: lib ## run the same scenarios on Go, C and Python servers, and on a cluster that mixes them
	@GO="$(GO)" sh scripts/parity.sh

test-s3: tools ## test archives against a real S3 server; installs SeaweedFS with micromamba if it is missing
	@GO="$(GO)" sh scripts/s3.sh

test-wheel: lib ## test the wheel, including failover, in fresh environments for PYTHONS (default 3.9 to 3.13)
	@sh scripts/wheel-test.sh $(PYTHONS)

test-arm64: wheel-arm64 ## test the arm64 wheel under emulation (needs Debian with qemu-user)
	@sh scripts/wheel-test.sh arm64

test-kubernetes: tools ## run the procedures of docs/kubernetes.md on a real kubelet, as root; ONLY=a,b selects steps
	@GO="$(GO)" ONLY="$(ONLY)" bash scripts/deployment/kubernetes.sh

test-systemd: tools ## run the unit of docs/deployment.md under a real systemd, as root
	@GO="$(GO)" bash scripts/deployment/systemd.sh

check: tools ## check formatting, import rules and documentation, and run vet and the linters; changes no files
	@GO="$(GO)" LINT="$(LINT)" sh scripts/check.sh

race: tools ## run all Go tests with the race detector
	$(GO) test -race -timeout 20m ./...

fuzz: tools ## run each fuzz target for FUZZTIME (20s)
	@GO="$(GO)" FUZZTIME="$(FUZZTIME)" sh scripts/fuzz.sh

sim: tools ## simulate RUNS (1000) clusters, starting at seed FROM (random); SEED=n traces one run (QUIET=1: result only)
	@sh scripts/numbers.sh "RUNS=$(RUNS)" "FROM=$(FROM)" $(call given,SEED) $(if $(call given,SEED),$(if $(call given,RUNS)$(call given,FROM),"alone=RUNS and FROM"))
	@$(if $(call given,SEED),:,echo "To repeat these runs: make sim RUNS=$(RUNS) FROM=$(FROM)")
	$(GO) test ./sim -count=1 -timeout 0 -run TestNoSeedBreaksARule -v -sim.runs=$(RUNS) -sim.from=$(FROM) -sim.seed=$(SEED) -sim.quiet=$(if $(filter-out 0,$(QUIET)),true,false)
	$(if $(call given,SEED),,$(SIM_SHARDS))

SIM_SHARDS = $(GO) test ./sim/internal/shardsim -count=1 -timeout 0 -run TestNoSeedBreaksARule -v -sim.runs=$(RUNS) -sim.from=$(FROM) -sim.seed=$(SEED)
sim-shards: tools ## the part of sim with a catalog: RUNS (1000) clusters from seed FROM (random); SEED=n traces one run
	@sh scripts/numbers.sh "RUNS=$(RUNS)" "FROM=$(FROM)" $(call given,SEED) $(if $(call given,SEED),$(if $(call given,RUNS)$(call given,FROM),"alone=RUNS and FROM"))
	@$(if $(call given,SEED),:,echo "To repeat these runs: make sim-shards RUNS=$(RUNS) FROM=$(FROM)")
	$(SIM_SHARDS)

soak: tools ## inject faults into real servers under load for LONG (5m); SEED=n repeats it; SHARDS=n adds shards
	@sh scripts/numbers.sh "LONG=$(LONG)" $(call given,SEED) $(if $(SHARDS),"SHARDS=$(SHARDS)")
	OARLOCK_SOAK_SHARDS=$(SHARDS) OARLOCK_SOAK=$(LONG) OARLOCK_SOAK_SEED=$(filter-out 0,$(SEED)) OARLOCK_SOAK_ONLY="$(ONLY)" \
	  $(GO) test ./cmd/oarlock -count=1 -timeout 0 -run 'TestSoak$$' -v -exec "sh '$(CURDIR)/scripts/alone.sh'"

drill: tools ## back up, restore, roll back, repair and recover real servers during faults for LONG (5m); APP=kv|model|python
	@sh scripts/numbers.sh "LONG=$(LONG)" $(call given,SEED)
	$(if $(filter kv model,$(APP)),,@GO="$(GO)" sh scripts/lib.sh shared)
	OARLOCK_DRILL=$(LONG) OARLOCK_DRILL_SEED=$(filter-out 0,$(SEED)) OARLOCK_DRILL_APP="$(APP)" OARLOCK_DRILL_ONLY="$(ONLY)" \
	  OARLOCK_LIBRARY="$(CURDIR)/build/lib/liboarlock.so.1" $(GO) test ./cmd/oarlock -count=1 -timeout 0 -run 'TestDrill$$' -v

drill-groups: tools ## back up, restore, roll back, repair, recover and archive clusters with several groups for LONG (5m)
	@sh scripts/numbers.sh "LONG=$(LONG)" $(call given,SEED)
	OARLOCK_DRILL_GROUPS=$(LONG) OARLOCK_DRILL_SEED=$(filter-out 0,$(SEED)) \
	  $(GO) test ./cmd/oarlock -count=1 -timeout 0 -run TestDrillWithGroups -v

drill-shards: tools ## back up, restore, roll back, repair and recover clusters whose shards move, for LONG (5m)
	@sh scripts/numbers.sh "LONG=$(LONG)" $(call given,SEED)
	OARLOCK_DRILL_SHARDS=$(LONG) OARLOCK_DRILL_SEED=$(filter-out 0,$(SEED)) OARLOCK_DRILL_ONLY="$(ONLY)" \
	  $(GO) test ./cmd/oarlock -count=1 -timeout 0 -run TestDrillWithShards -v

drill-bugs: tools ## check that the drill finds each of its known bugs within LONG (5m); ONLY=pattern selects bugs
	@sh scripts/numbers.sh "LONG=$(LONG)" $(call given,SEED)
	OARLOCK_DRILL_SEED=$(filter-out 0,$(SEED)) $(GO) run ./sim/mutants -go="$(GO)" -only="$(ONLY)" -drill=$(LONG)

drill-archive: LONG = 10m
drill-archive: tools ## archive 5,000 writes a second for LONG (10m), kill two leaders, and restore ten random times
	@sh scripts/numbers.sh "LONG=$(LONG)" $(call given,SEED)
	OARLOCK_DRILL_ARCHIVE=$(LONG) OARLOCK_DRILL_SEED=$(filter-out 0,$(SEED)) \
	  $(GO) test ./cmd/oarlock -count=1 -timeout 0 -run TestArchiveRestoresAnyTimeOfABusyCluster -v

mutants: RUNS = 2000
mutants: tools ## check that the simulator finds each known bug within RUNS (2000) seeds; ONLY=pattern selects bugs
	@sh scripts/numbers.sh most=2000 "RUNS=$(RUNS)"
	$(GO) run ./sim/mutants -go="$(GO)" -only="$(ONLY)" -runs=$(RUNS) $(if $(PAGE),-markdown=$(PAGE))

torture: RUNS = 2000
torture: tools ## test each log with disk errors, power loss and corruption: RUNS (2000) runs, starting at seed FROM (random)
	@sh scripts/numbers.sh "RUNS=$(RUNS)" "FROM=$(FROM)"
	@echo "To repeat these runs: make torture RUNS=$(RUNS) FROM=$(FROM)"
	$(GO) test ./persistentlog/pebblelog ./persistentlog/seglog -count=1 -timeout 0 -run TestRandomFaultsCauseNoSilentDataLoss -v -tortures=$(RUNS) -seed=$(FROM)
	$(GO) test ./internal/node -count=1 -timeout 0 -run TestSnapshotsOnDemandSurvivePowerCuts -v -powercuts=$$(($(RUNS) / 10)) -powercuts.seed=$(FROM)

bench: bench-bindings ## compare speed and memory with etcd and other libraries (over 30 min); rewrites docs/performance.md
	cd bench && $(GO) run . -markdown ../docs/performance.md

bench-bindings: lib ## the part of bench that compares Go, C, C++, Python and PySyncObj
	@sh scripts/python.sh venv
	cd bench && $(GO) run . bindings -markdown ../docs/performance.md

bench-micro: tools ## run each package's benchmarks COUNT (6) times; use benchstat to compare two outputs
	$(GO) test -run '^$$' -bench . -benchmem -count $(COUNT) ./...

build: tools ## build the oarlock command in bin/
	$(GO) build -trimpath -o bin/oarlock ./cmd/oarlock

lib: tools ## build liboarlock (for C and Python) in build/lib/, and the oarlock command in build/bin/
	@GO="$(GO)" sh scripts/lib.sh

wheel: tools ## build the Python wheel for the host platform in dist/
	@GO="$(GO)" sh scripts/lib.sh wheel
	@sh scripts/wheel.sh build/lib build/bin dist

wheel-arm64: tools ## cross-compile the Python wheel for arm64 in dist/
	@GO="$(GO)" sh scripts/lib.sh arm64
	@sh scripts/wheel.sh build/lib-arm64 build/bin-arm64 dist

# The root user often has no Go, so `make install` uses the files that `make lib` has already built.
built   := build/lib/liboarlock.so.1 build/lib/liboarlock.a build/lib/LICENSES build/lib/complete build/bin/oarlock
unbuilt := $(filter-out $(wildcard $(built)),$(built))

install: $(if $(unbuilt)$(filter lib,$(MAKECMDGOALS)),lib) ## install the files built by `make lib` under PREFIX (/usr/local)
	@PREFIX="$(PREFIX)" LIBDIR="$(LIBDIR)" DESTDIR="$(DESTDIR)" sh scripts/install.sh

clean: ## remove bin/, build/ and dist/
	rm -rf bin build dist
