#!/bin/sh
# Upgrades a bank from version 1 to 2 under load. Usage: sh examples/upgrade/run.sh go|python. Python needs `make lib`.
# PORT is the first of three free ports. GO is the go command.
set -eu
cd "$(dirname "$0")/../.."
. scripts/toolchain.sh
root=$PWD
work=$(mktemp -d)
finish() {
	status=$?
	[ "$status" -eq 0 ] || { tail -n 15 "$work"/*.log || true; echo "FAILED"; }
	kill -9 $(cat "$work"/*.pid 2>/dev/null) 2>/dev/null || true
	wait
	rm -rf "$work"
}
trap finish EXIT
trap 'exit 1' INT TERM
"${GO:-go}" build -o "$work/" ./cmd/oarlock
case ${1:-} in
go) for v in v1 v2; do "${GO:-go}" build -o "$work/$v" "./examples/upgrade/$v"; done ;;
python)
	export OARLOCK_LIBRARY="${OARLOCK_LIBRARY:-$root/build/lib/liboarlock.so.1}" PYTHONPATH="$root/bindings/python"
	for v in v1 v2; do
		printf '#!/bin/sh\nexec python3 -B "%s" "$@"\n' "$root/examples/upgrade/$v.py" >"$work/$v"
		chmod +x "$work/$v"
	done ;;
*) echo "usage: sh examples/upgrade/run.sh go|python"; exit 2 ;;
esac
cd "$work"
PATH=$work:$PATH

step() { printf '\n== %s\n' "$*"; }
start() { "$2" node "$1" 2>>"server-$1.log" & echo $! >"server-$1.pid"; }
stop() { kill "$(cat "$1.pid")"; wait "$(cat "$1.pid")" || true; rm "$1.pid"; }
ready() { oarlock member wait --timeout 2m >/dev/null; }
upgrade() { stop "server-$1"; start "$1" v2; ready; }
column() { oarlock status 2>/dev/null | awk -v id="$1" -v n="$2" '$1 == id { print $n }'; }
retry() { for _ in $(seq 300); do "$@" && return; sleep 0.2; done; echo "this did not happen: $*"; return 1; }
active() { oarlock upgrade status | grep -q "version $1 is active"; }
# compacted succeeds once servers 1 and 3 no longer have the entry $1.
compacted() { oarlock snapshot 1 3 >/dev/null && [ "$(column 1 7)" -gt "$1" ] && [ "$(column 3 7)" -gt "$1" ]; }

step "three servers run version 1 in $1, and two clients of version 1 deposit euros"
port=${PORT:-4661}
export BANK_MEMBERS="1@127.0.0.1:$port,2@127.0.0.1:$((port + 1)),3@127.0.0.1:$((port + 2))"
export BANK_SETTINGS=settings.toml OARLOCK_CONFIG=data/1
cat >settings.toml <<'END'
[snapshots]
keep_bytes = "1 KiB"

[timing]
election_timeout_min = "1s"
election_timeout_max = "1500ms"
END
for id in 1 2 3; do start "$id" v1; done
retry test -e data/1/cluster.toml
ready
v1 deposit >/dev/null
for n in 1 2; do v1 load >"load-$n.count" 2>"load-$n.log" & echo $! >"load-$n.pid"; done
oarlock upgrade status

step "server 1 gets version 2; the others hold it back, so the new command is rejected"
upgrade 1
oarlock upgrade status
if v2 transfer 2>rejected; then exit 1; fi
tail -n 1 rejected

step "server 2 is killed, and comes back with version 2 after the others have compacted their logs"
kill -9 "$(cat server-2.pid)"
wait "$(cat server-2.pid)" || true
retry compacted "$(($(column 1 8) + 100))"
start 2 v2
ready
grep installed server-2.log

step "activation is held; server 3 gets version 2, goes back, and gets it again"
oarlock upgrade hold
upgrade 3
stop server-3
start 3 v1
ready
upgrade 3
active 1

step "the hold is released: every server migrates to cents at the same entry"
oarlock upgrade release
retry active 2
v2 transfer >/dev/null

step "no call has failed, no deposit is lost, and all states are equal"
touch stop
for n in 1 2; do wait "$(cat "load-$n.pid")"; rm "load-$n.pid"; done
deposits=$((1 + $(cat load-1.count) + $(cat load-2.count)))
echo "$deposits deposits: $(v2 show)"
[ "$(v2 show)" = "balance $((100 * deposits - 25)), savings 25" ]
oarlock verify
if grep -e 'replicas differ' -e quarantined server-*.log; then exit 1; fi
