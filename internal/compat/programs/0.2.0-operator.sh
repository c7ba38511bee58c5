# 0.3.0 renamed `oarlock restore`, gave stores the name of their application, let a backup replace fewer files, made
# `kv import` stricter, and began the status with a verdict. An operator's script uses all of these.
expect() { [ "$2" = "$1" ] || { echo "expected '$1', got '$2'"; exit 1; }; }

oarlock init cluster.toml --members 1 --port "${PORT:-4671}" --from-backup "" # an optional backup
oarlock node cluster.toml 1 &
server=$!
trap 'kill "$server" && wait "$server"' EXIT
oarlock member wait cluster.toml --timeout 2m
cluster=$(sed -n 's/^id = "\(.*\)"/\1/p' cluster.toml)

oarlock kv put greeting hello
oarlock backup cluster.toml daily.backup
expect 6 "$(oarlock kv append greeting !)"
oarlock backup cluster.toml daily.backup
oarlock backup --check daily.backup

oarlock kv export >keys.jsonl
oarlock kv delete greeting
oarlock kv import keys.jsonl
expect 'hello!' "$(oarlock kv get greeting)"

oarlock kv put greeting lost
oarlock restore cluster.toml daily.backup --confirm "$cluster"
expect 'hello!' "$(oarlock kv get greeting)"

status=0
oarlock kv get missing || status=$?
expect 1 "$status"
expect 1 "$(oarlock status cluster.toml | awk '$4 == "leader" { print $1 }')"
oarlock status cluster.toml --json | grep -q '"leader"'
