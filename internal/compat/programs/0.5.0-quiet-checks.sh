# shellcheck shell=sh
# 0.6.0 prints a backup's level into a pipe that has both outputs. This script expects it in no other place.
oarlock node 1 --cluster shop --members "1@127.0.0.1:${PORT:-4671}" --data data &
server=$!
trap 'kill "$server" && wait "$server"' EXIT
until [ -e data/cluster.toml ]; do sleep 0.1; done
export OARLOCK_CONFIG=data/cluster.toml
oarlock member wait --timeout 2m
oarlock kv put greeting hello
oarlock backup daily.backup

for flag in --info --check; do
	mail=$(oarlock backup "$flag" daily.backup 2>&1 >/dev/null)
	[ -z "$mail" ]
	json=$(oarlock backup "$flag" daily.backup --json)
	[ "$(oarlock backup "$flag" daily.backup --json 2>&1)" = "$json" ]
	oarlock backup "$flag" daily.backup >report 2>&1
	[ "$(grep -c "has level" report)" = 0 ]
done
