#!/bin/sh
# Checks the state machine. Then runs three servers until each has made COMMITS commits in LMDB (2000 or more). In each
# round, one server is killed while a client counts. A fourth server joins from a snapshot. No command may be lost or
# executed twice, and all databases must hold the expected counters. PORT is the first of four ports.
cd "$(dirname "$0")/../.." || exit 1
echo '#include <lmdb.h>' | gcc -E - >/dev/null 2>&1 || { echo "LMDB: skipped, there is no lmdb.h (Debian: apt install liblmdb-dev)"; exit 0; }
lib=$PWD/build/lib port=${PORT:-4651} commits=${COMMITS:-2000}
work=$(mktemp -d -p /dev/shm 2>/dev/null || mktemp -d) || exit 1
counters=$(mktemp) || exit 1
trap 'kill -9 $(cat "$work"/pid.* 2>/dev/null) 2>/dev/null; wait; rm -rf "$work" "$counters"' EXIT
trap 'exit 1' INT TERM
gcc -Wall -Wextra -Werror -Ibindings/c/include examples/c-lmdb/*.c -L"$lib" -loarlock -llmdb "-Wl,-rpath,$lib" -o "$counters" || exit 1
cd "$work" && "$counters" check && rm -r check-* || exit 1

fail() { echo "LMDB: FAILED: $*"; tail -n 10 out.*; exit 1; }
address() { echo "127.0.0.1:$((port + $1 - 1))"; }
servers=$(address 1),$(address 2),$(address 3)
list=1@$(address 1),2@$(address 2),3@$(address 3)

eventually() { # eventually WHAT COMMAND...: waits up to three minutes
	what=$1 tries=1800
	shift
	until "$@"; do
		tries=$((tries - 1))
		[ "$tries" -gt 0 ] || fail "$what"
		sleep 0.1
	done
}

is_ready() {
	kill -0 "$(cat "pid.$1")" || fail "server $1 has stopped"
	grep -qx ready "out.$1"
}

launch() { # launch ID. The log is short, so that servers need snapshots. Server 4 joins without a list.
	if [ "$1" = 4 ]; then set -- 4 "$(address 4)" "$servers"; else set -- "$1" "$list"; fi
	: >"out.$1"
	"$counters" serve "$@" snapshots.log_bytes=64KiB snapshots.keep_bytes=1KiB >>"out.$1" 2>&1 &
	echo $! >"pid.$1"
}

start() { # start ID...
	for id; do launch "$id"; done
	for id; do eventually "server $id is not ready" is_ready "$id"; done
}

commits_of() { timeout 60 "$counters" dump "lmdb-$1" | sed -n '1s/ commits//p'; }
has_enough() { [ "$(commits_of "$1")" -ge "$commits" ]; }
agrees() { timeout 60 "$counters" dump "lmdb-$1" | sed 1d | cmp -s - expected; }

start 1 2 3
mkfifo results || exit 1
round=0 members=3 times=$((commits / 8 + 2))
until [ "$round" -ge 8 ] && has_enough 1 && has_enough 2 && has_enough 3; do
	round=$((round + 1))
	name=$(printf '%0250d' "$round") victim=$((round % members + 1))
	"$counters" add "$servers" "$name" "$times" >results &
	echo $! >pid.client
	while read -r count; do
		echo "$count"
		[ "$count" = $((times / 2)) ] || continue
		kill -9 "$(cat "pid.$victim")" || fail "server $victim has stopped"
		wait "$(cat "pid.$victim")" 2>/dev/null
		start "$victim" >&2
	done <results >counted
	wait "$(cat pid.client)" || fail "the client, in round $round"
	rm pid.client
	seq "$times" | cmp - counted || fail "a command of round $round was lost or executed twice"
	echo "$name $times" >>expected
	if [ "$round" = 6 ]; then
		members=4
		start 4
		eventually "the new member has installed no snapshot" grep -q '^installed' out.4
	fi
done
for id in 1 2 3 4; do
	eventually "the database of server $id differs" agrees "$id"
done
for id in 1 2 3 4; do
	kill "$(cat "pid.$id")" && wait "$(cat "pid.$id")" || fail "server $id did not close"
	rm "pid.$id"
	echo "LMDB: server $id agrees after $(commits_of "$id") commits"
done
echo "LMDB: $((round * times)) commands, $round kills"
