#!/bin/sh
# Checks the files in deploy/ with the tools that consume them. If a tool is missing, its check is reported as skipped.
cd "$(dirname "$0")/.." || exit 1
failed=0
scratch=$(mktemp -d) || exit 1
trap 'rm -rf "$scratch"' EXIT

skip() { printf 'skipped: %s\n' "$1"; }
part() { # part NAME COMMAND…
	name=$1
	shift
	if "$@" >"$scratch/output" 2>&1; then
		printf 'ok: %s\n' "$name"
	else
		printf 'FAILED: %s\n' "$name"
		cat "$scratch/output"
		failed=1
	fi
}

# Every alert must have a test in which it fires.
tested() {
	promtool check rules deploy/prometheus/alerts.yml && promtool test rules deploy/prometheus/alerts_test.yml || return 1
	for alert in $(sed -n 's/.*- alert: //p' deploy/prometheus/alerts.yml); do
		grep -q "^  - name: $alert\$" deploy/prometheus/alerts_test.yml || { echo "$alert has no test"; return 1; }
	done
}

# The unit's command need not be installed here. systemd rates an exposure below 2 as OK.
unit() {
	sed 's,/usr/local/bin/oarlock,/bin/true,' "deploy/systemd/$1" >"$scratch/$1"
	systemd-analyze verify --man=no "$scratch/$1" 2>"$scratch/complaints" || { cat "$scratch/complaints"; return 1; }
	if grep -F "${1%.service}" "$scratch/complaints"; then return 1; fi
	systemd-analyze security --offline=true --threshold=20 "$scratch/$1"
}

# The validator runs in the venv of the Python tests. It is installed elsewhere, so that those tests cannot import its
# dependencies.
install_validator() {
	cmp -s build/venv/made-from "$validator/made-from" && return
	rm -rf "$validator"
	build/venv/bin/pip install -q --no-compile --disable-pip-version-check --target "$validator" kubernetes-validate==1.37.0 &&
		cp build/venv/made-from "$validator/"
}

manifests() { PYTHONPATH=$validator "$validator/bin/kubernetes-validate" --strict --quiet deploy/kubernetes/*.yaml; }

if command -v promtool >/dev/null 2>&1; then
	part "alerts: each fires in its test" tested
else
	skip "alerts: no promtool (Debian: apt install prometheus)"
fi
if command -v systemd-analyze >/dev/null 2>&1; then
	part "systemd: the server's unit is valid and hardened" unit oarlock@.service
	part "systemd: the unit for a list is valid and hardened" unit oarlock-list@.service
	part "systemd: the archiver's unit is valid and hardened" unit oarlock-archive.service
else
	skip "systemd: no systemd-analyze (Debian: apt install systemd)"
fi
if docker compose version >/dev/null 2>&1; then
	cp deploy/compose/compose.yaml "$scratch" && echo OARLOCK_SECRET=unused >"$scratch/.env"
	part "Compose: the file is valid" docker compose -f "$scratch/compose.yaml" config
else
	skip "Compose: no docker compose"
fi
for script in deploy/container/start.sh deploy/kubernetes/*.sh; do
	part "shell: $script can be parsed" sh -n "$script"
done
validator=$PWD/build/kubernetes-validate
if ! { sh scripts/python.sh venv && install_validator; } >"$scratch/output" 2>&1; then
	rm -rf "$validator"
fi
if [ -d "$validator" ]; then
	part "Kubernetes: the manifests fit the schema" manifests
else
	skip "Kubernetes: no kubernetes-validate ($(tail -n 1 "$scratch/output"))"
fi
exit "$failed"
