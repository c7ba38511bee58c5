#!/bin/sh
# Usage: sh cluster.sh COMMAND DATA-FOLDER. Writes cluster.zip and cluster.json with the command of 0.1.0 or 0.2.0.
set -eu
command=$1 data=$2
work=$(mktemp -d)

clean_up() {
	for file in "$work"/*.pid; do
		[ ! -f "$file" ] || kill -KILL "$(cat "$file")"
	done
	rm -rf "$work"
}
trap clean_up EXIT
mkdir "$work/kept"
cd "$work/kept"

start() {
	"$command" node cluster.toml "$1" >"$work/$1.log" 2>&1 &
	echo $! >"$work/$1.pid"
}

stop() { # stop SIGNAL ID
	pid=$(cat "$work/$2.pid")
	kill "-$1" "$pid"
	wait "$pid" || [ "$1" = KILL ]
	rm "$work/$2.pid"
}

kv() { "$command" kv --timeout 60s "$@"; }

# An append shows a command that is lost, or executed twice.
round() {
	kv append rounds "$1," >/dev/null
	kv put "round-$1" written
	kv cas "round-$1" written swapped
	kv put deleted "$1"
	kv delete deleted
}

has_backups() { "$command" --help | grep -q '^  backup'; }

"$command" init cluster.toml --port 4691
sed -i -e 's/^# log_bytes = .*/log_bytes = "32 KiB"/' -e 's/^# keep_bytes = .*/keep_bytes = "4 KiB"/' \
	-e 's/^# memtable_bytes = .*/memtable_bytes = "1 MiB"/' -e 's/^# segment_bytes = .*/segment_bytes = "1 MiB"/' \
	-e 's/^# election_timeout_min = .*/election_timeout_min = "1s"/' -e 's/^# election_timeout_max = .*/election_timeout_max = "1.5s"/' cluster.toml
for id in 1 2 3; do start $id; done
round 1

# The log of server 3 keeps these changes of the members.
cp cluster.toml "$work/three.toml"
"$command" join cluster.toml 4 --address 127.0.0.1:4694
start 4
for _ in 1 2 3 4 5 6 7 8 9 10; do # The server may not listen yet.
	"$command" member add cluster.toml 4 && break
	sleep 1
done
"$command" member remove cluster.toml 4
stop KILL 4
rm -r data/4
cp "$work/three.toml" cluster.toml
round 2
stop KILL 3

# The others compact their logs, so server 3 needs a snapshot.
filler=$(head -c 8000 /dev/zero | tr '\0' x)
for _ in 1 2 3 4 5 6 7 8 9 10; do kv put filler "$filler"; done
kv delete filler
round 3
if has_backups; then
	"$command" backup cluster.toml third.backup
	round 4
	"$command" backup cluster.toml history.backup --history
else
	round 4
fi
round 5
{
	printf '{'
	for key in round-1 round-2 round-3 round-4 round-5; do printf '"%s": "%s", ' $key "$(kv get $key)"; done
	printf '"rounds": "%s"}\n' "$(kv get rounds)"
} >"$data/cluster.json"
stop KILL 2
stop TERM 1
find . -name 'reserve*' -delete
python3 -m zipfile -c "$data/cluster.zip" ./*
