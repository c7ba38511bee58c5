# shellcheck shell=sh
# Later releases name compressed backups that were not restored. This script keeps another archive in the data directory,
# and expects no note about it.
mkdir -m 700 data
printf 'PK\003\004 and the rest of a zip file' >data/assets.zip
oarlock node 1 --cluster shop --members "1@127.0.0.1:${PORT:-4671}" --data data &
server=$!
trap 'kill "$server" && wait "$server"' EXIT
until [ -e data/cluster.toml ]; do sleep 0.1; done
export OARLOCK_CONFIG=data/cluster.toml
oarlock member wait --timeout 2m >report 2>&1
oarlock status >>report 2>&1
[ "$(grep -c assets.zip report)" = 0 ]
