#!/bin/sh
# Checks the database and the network. Then kills all servers twice while clients take tickets. No ticket may be lost or
# issued twice.
cd "$(dirname "$0")/../.." || exit 1
echo '#include <sqlite3.h>' | gcc -E - >/dev/null 2>&1 || { echo "SQLite: skipped, there is no sqlite3.h (Debian: apt install libsqlite3-dev)"; exit 0; }
lib=$PWD/build/lib
work=$(mktemp -d -p /dev/shm 2>/dev/null || mktemp -d) || exit 1
program=$(mktemp) || exit 1
servers= clients=
trap 'kill -9 $servers $clients 2>/dev/null; wait; rm -rf "$work" "$program"' EXIT
gcc -Wall -Wextra -Werror -Ibindings/c/include examples/c-parts/*.c -L"$lib" -loarlock -lsqlite3 "-Wl,-rpath,$lib" -o "$program" || exit 1
cd "$work" && TMPDIR=$work "$program" check && "$program" init || exit 1

restart() {
	[ -z "$servers" ] || { kill -9 $servers && wait $servers 2>/dev/null; }
	servers=
	for id in 1 2 3; do
		"$program" serve $id &
		servers="$servers $!"
	done
}
restart
# At their first start, the servers answer before they have created their groups. Group 4 is the last one.
refusals=0
until "$program" take 4 1 >/dev/null 2>refusal; do
	refusals=$((refusals + 1))
	grep -q OAR_ERR_NO_GROUP refusal && [ "$refusals" -lt 1000 ] || { cat refusal; exit 1; }
done
mkfifo tickets || exit 1
"$program" take 1 300 >taken.1 &
clients=$!
"$program" take 3 300 >tickets &
clients="$clients $!"
while read -r ticket; do
	echo "$ticket"
	case $ticket in 50 | 200) restart ;; esac
done <tickets >taken.3
wait $clients
clients=
seq 300 | diff - taken.1 && seq 300 | diff - taken.3 && [ "$("$program" take 3 1)" = 301 ] && [ "$("$program" take 2 1)" = 1 ]
