#!/bin/bash
# Times `kv import` of 100 MB, in values of 1,000 bytes, for each given oarlock command. Each imports into a new server of its
# own release. The processor time is that of the import alone.
#
#   bash bench/import.sh OLD/oarlock bin/oarlock
set -eu
unset OARLOCK_CONFIG
export OARLOCK_SERVERS=127.0.0.1:${PORT:-4631}
dir=$(mktemp -d)
server=
trap '[ -z "$server" ] || kill "$server"; wait; rm -rf "$dir"' EXIT
awk 'BEGIN { for (i = 0; i < 100000; i++) printf "{\"key\":\"key%d\",\"value\":\"%01000d\"}\n", i, i }' >"$dir/keys.jsonl"
for command; do
	"$command" node 1 --cluster import --members "1@$OARLOCK_SERVERS" --data "$dir/data" 2>"$dir/log" &
	server=$!
	"$command" member wait --timeout 1m >/dev/null
	TIMEFORMAT="$command: %R s in all, %U s user, %S s system"
	time "$command" kv import --timeout 1m "$dir/keys.jsonl"
	kill "$server"
	wait "$server"
	server=
	rm -r "$dir/data"
done
